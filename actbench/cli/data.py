"""`actbench data`: tokenise ahead of training, and manage the cache."""

from typing import Annotated

import typer

from actbench.cli.options import JsonOption, RecipeOption, SetOption
from actbench.cli.output import print_facts, print_json, print_rows, readable
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.messages import log

app = typer.Typer(no_args_is_help=True, help="Tokenise and pack a corpus before training; list and clear the cache.")


@app.command()
def prepare(
    recipe: RecipeOption,
    overrides: SetOption = None,
    jobs: Annotated[
        int | None,
        typer.Option(min=1, help="Number of tokenizer processes; does not affect the tokens. Default: one per core."),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Tokenise and pack a recipe's corpus and validation sets into the cache, where training finds them.

    If interrupted, run it again to resume.

    Example: actbench data prepare --recipe nano/bert-local --jobs 2
    """
    import time

    from actbench.config import load_recipe
    from actbench.data.tokens.packing import prepare_recipe
    from actbench.training.runtime.machine import cores
    from actbench.training.runtime.signals import interruptible

    loaded = load_recipe(recipe, overrides or [])
    began = time.perf_counter()
    with interruptible("stopped; the same command resumes from the finished shards"):
        corpus, texts = prepare_recipe(loaded, jobs or cores())
    seconds, splits = time.perf_counter() - began, corpus.facts["splits"]
    is_text = "bytes" in splits["train"]  # a pre-tokenised corpus has no size in bytes
    size = sum(split["bytes"] for split in splits.values()) if is_text else None
    sets = {name: text.facts for name, text in texts.items()}
    facts = {
        "folder": str(corpus.tokenizer_file.parent),
        "hash": corpus.hash,
        "vocabulary": corpus.facts["vocabulary_size"],
        "text_bytes": size,
        "documents": {name: split.get("documents") for name, split in splits.items()},
        "tokens": {name: split["tokens"] for name, split in splits.items()},
        **({"parts": corpus.facts["parts"]} if "parts" in corpus.facts else {}),
        **({"validation_sets": sets} if sets else {}),
        "seconds": seconds,
        "mb_per_second": size / 1e6 / seconds if corpus.built and size else None,
    }
    print_facts(facts, as_json=as_json)


@app.command("list")
def list_(as_json: JsonOption = False) -> None:
    """List the cache's entries and their sizes, including unfinished entries.

    Example: actbench data list
    """
    from actbench.data import cache

    entries = [{"entry": name, **cache.describe(folder)} for name, folder in cache.folders().items()]
    if as_json:
        print_json({"cache": str(cache.root()), "entries": entries})
    elif not entries:
        print(f"nothing in {cache.root()}")
    else:
        print_rows(tuple(entries[0]), [[readable(key, value) for key, value in entry.items()] for entry in entries])


@app.command("rm")
def remove(
    entry: Annotated[list[str], typer.Argument(help="Entry names from `data list`, or name prefixes.")],
    as_json: JsonOption = False,
) -> None:
    """Remove cache entries; they are rebuilt when needed. An entry that is being packed is kept.

    Example: actbench data rm tokens/3f9a
    """
    from actbench.data import cache

    folders = cache.folders()
    if unknown := [word for word in entry if not word or not any(name.startswith(word) for name in folders)]:
        raise BadInput(Problem("no such entry", word, hint=unknown_name_hint(word, [*folders])) for word in unknown)
    removed = [name for name in folders if name.startswith(tuple(entry))]
    for name in [name for name in removed if name.startswith("builtin/") and name not in entry]:
        removed.remove(name)
        log.info(f"kept {name}: an earlier release's corpus cannot be rebuilt (to remove it, name it in full)")
    freed = sum(cache.remove(folders[name]) for name in removed)
    if as_json:
        print_json({"removed": removed, "bytes": freed})
        return
    print("\n".join(removed))
    log.info(f"removed {len(removed)} entries ({freed / 2**20:,.1f} MiB)")
