"""The recipe that most tests train, and made-up text."""

import random

import yaml


def write_recipe(folder, corpus_file, family="bert", **sections):
    """Writes a recipe that trains a two-layer model in a second or two."""
    recipe = {
        "name": f"tiny-{family}",
        "model": {"family": family, "n_layers": 2, "d_model": 32, "n_heads": 2, "d_ff": 64, "dropout": 0.1},
        "corpus": {"source": "files", "files": [str(corpus_file)]},
        "tokenizer": {"kind": "wordpiece" if family == "bert" else "byte_bpe", "vocab_size": 400},
        "batch": {"sequences": 8, "length": 32},
        "budget": {"steps": 12},
        "validation": {"fraction": 0.1, "sequences": 16, "every_steps": 5},
        "checkpoint": {"every_steps": 4},
        "hardware": {"compile": "never"},
        "logging": {"every_steps": 1},
    }
    for name, section in sections.items():
        recipe[name] = {**recipe.get(name, {}), **section} if isinstance(section, dict) else section
    path = folder / f"{family}.yaml"
    path.write_text(yaml.safe_dump(recipe))
    return path


def prose(seed, n_words):
    """Lines of random words. Two seeds share no passage."""
    generator = random.Random(seed)
    words = ["".join(generator.choices("abcdefghij", k=generator.randint(2, 8))) for _ in range(n_words)]
    return "\n".join(" ".join(words[start : start + 12]) for start in range(0, n_words, 12))
