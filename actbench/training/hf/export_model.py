"""Exports a finished run as a folder that `transformers` loads: configuration, weights, tokenizer and model card.

An activation that `transformers` lacks is included as a small Python file.
"""

import textwrap
from contextlib import suppress
from pathlib import Path
from string import Template
from typing import Any

import torch
import yaml
from safetensors.torch import save_file
from torch import Tensor

from actbench import __version__
from actbench.activations import Activation, canonical, get
from actbench.config.placement import POOLER, POOLER_DEFAULT, placement
from actbench.config.schema import ActivationSpec, BertSection, GptSection
from actbench.data.tasks.table import labels_of
from actbench.data.tokens.tokenizer import load as load_tokenizer
from actbench.data.tokens.tokenizer import special_tokens
from actbench.errors import BadInput, Problem
from actbench.evaluation.load import (
    TOKENIZER,
    WEIGHTS,
    check_keeps_weights,
    check_pretrained,
    load_any,
    recipe_of,
    settings_of,
    task_of,
    tokenizer_of,
)
from actbench.files import read_object
from actbench.nn.bert import Bert, BertClassifier
from actbench.nn.build import activation_slots, skeleton
from actbench.nn.gpt import Gpt
from actbench.nn.width import widths
from actbench.store import Run
from actbench.store.atomic import check_new, new_folder, write_json
from actbench.training.hf.conversion import (
    ACTIVATIONS,
    GLUS,
    KEYS,
    NAMES,
    import_transformers,
    layout_of,
    to_transformers,
    write_config,
)
from actbench.training.hf.export_code import write_code
from actbench.training.identity import activation_tag

# The values of model settings that `transformers` can represent.
SUPPORTED: dict[str, tuple[Any, ...]] = {
    "norm_placement": ("post", "deepnet"),
    "embedding_norm": (True,),
    "qk_norm": (False,),
    "moe": (None,),
}
SCALED = (".attention.output.weight", ".attention.output.bias", ".feed_forward.down.weight", ".feed_forward.down.bias")
MODULE = "modeling_actbench"
NEEDS_CODE = "load this model with trust_remote_code=True"  # as the activation's name, which an error then quotes
# Besides the language model's; a decoder gets the first two.
HEADS = ("ForSequenceClassification", "ForTokenClassification", "ForQuestionAnswering", "ForMultipleChoice")
CARD = Template("""$header
# $name

A $family with the activation function `$activation`, written by actbench $version.

```python
from transformers import $auto, AutoTokenizer

model = $auto.from_pretrained("FOLDER"$trust)
tokenizer = AutoTokenizer.from_pretrained("FOLDER")
```

What the run recorded:

$facts""")


def export_model(run: Run, folder: Path) -> dict[str, Any]:
    """Writes a pre-trained model or a fine-tuned classifier into a new folder, and returns facts as JSON data.

    Raises BadInput for a run without such a model, for one with no `transformers` equivalent, and for a non-empty
    folder.
    """
    check_new(folder)
    is_classifier = run.kind == "finetune"
    if is_classifier:
        _check_classifier(run)
    else:
        check_pretrained(run)
    recipe = recipe_of(run)
    section = recipe.model
    kind = model_type(section)
    # Made before the trained model is loaded, so that the two are never in memory together.
    untrained = _layer_activations(skeleton(section, vocab_size=1, length=1))
    whole, tokenizer, layout = load_any(run).eval(), tokenizer_of(run), layout_of(vars(section))
    model = whole if isinstance(whole, Bert | Gpt) else whole.encoder
    specs = [spec for slot, spec in placement(section).items() if slot != POOLER]
    width = next(width for slot, width in widths(section).items() if slot != POOLER)  # which all layers have
    config = write_config({**vars(section), "d_ff": width}, kind, len(model.tokens.weight), recipe.batch.length)
    for token in ("bos", "eos", "pad"):
        setattr(config, f"{token}_token_id", getattr(tokenizer, f"{token}_token_id"))
    if len(ends := special_tokens(load_tokenizer(run.file(TOKENIZER))).ends) > 1:  # as in chat models
        config.eos_token_id = tokenizer.convert_tokens_to_ids(list(ends))
    auto, classes = "AutoModelForCausalLM", import_transformers().MODEL_FOR_CAUSAL_LM_MAPPING
    if section.family == "bert":
        auto, classes = "AutoModelForMaskedLM", import_transformers().MODEL_FOR_MASKED_LM_MAPPING
    if is_classifier:
        auto = "AutoModelForSequenceClassification"
        classes = import_transformers().MODEL_FOR_SEQUENCE_CLASSIFICATION_MAPPING
        tokenizer.model_max_length = min(settings_of(run).length, recipe.batch.length)
    base = classes[type(config)].__name__
    config.architectures, config.dtype = [base], "float32"

    state = model.state_dict()
    scale = model.layers[0].residual_scale  # DeepNet's: norm(a x + f(x)) is norm(x + f(x) / a)
    state |= {name: tensor / scale for name, tensor in state.items() if name.endswith(SCALED)}
    if kind == "roformer":
        state |= {name: _interleaved(state[name], section.n_heads) for name in state if ".qkv." in name}
    tensors = to_transformers(state, layout, section.n_layers)
    unused = ("cls.predictions.decoder.", *(["lm_head."] if config.tie_word_embeddings else []))
    if isinstance(whole, BertClassifier):
        tensors |= _classifier(run, whole, config)
        unused = ("cls.",)
    # Otherwise only a published checkpoint's pooler is trained, and `transformers` has it with tanh alone.
    elif "pooler" in _origin(run).get("new", ["pooler"]) or placement(section).get(POOLER) != POOLER_DEFAULT:
        unused += (f"{kind}.pooler.",)
    tensors = {name: tensor for name, tensor in tensors.items() if not name.startswith(unused)}

    known = {library_activation(spec) for spec in specs}
    if section.family == "bert" and not is_classifier:
        # config.json sets one activation for both the blocks and the language-model head.
        head = "gelu_new" if section.head_gelu == "tanh" else "gelu"
        config.hidden_act = head
        known |= {head}
    elif len(known) == 1 and None not in known:
        setattr(config, KEYS[kind].activation, *known)
    code = ""
    if len(known) > 1 or None in known:
        key, family = KEYS.get(kind, KEYS["bert"]).activation, type(config).__name__.removesuffix("Config")
        heads = HEADS if section.family == "bert" else HEADS[:2]
        bases = {auto: base, "AutoModel": f"{family}Model", **{f"AutoModel{head}": family + head for head in heads}}
        trained = _layer_activations(model)
        code, coefficients = write_code(trained, untrained, bases, NAMES[layout], width, (key, getattr(config, key)))
        tensors |= coefficients
        setattr(config, key, NEEDS_CODE)
        config.architectures = [f"Actbench{base}"]
        config.auto_map = {name: f"{MODULE}.Actbench{each}" for name, each in bases.items()}

    with new_folder(folder) as work:
        config.save_pretrained(work)
        tokenizer.save_pretrained(work)
        # Version 4 of `transformers` knows these by their older names alone.
        _update(work / "tokenizer_config.json", tokenizer_class="PreTrainedTokenizerFast")
        if layout == "llama":
            _update(work / "config.json", rope_theta=config.rope_parameters["rope_theta"])
        contiguous = {name: tensor.detach().clone().contiguous() for name, tensor in tensors.items()}
        save_file(contiguous, work / WEIGHTS, {"format": "pt"})
        (work / WEIGHTS).chmod((work / "config.json").stat().st_mode)  # safetensors makes its files private
        if code:
            (work / f"{MODULE}.py").write_text(code, encoding="utf-8")
        (work / "README.md").write_text(_card(run, auto, trust=bool(code)), encoding="utf-8")
    return {"run": run.id, "folder": str(folder), "class": auto, "trust_remote_code": bool(code)}


def _check_classifier(run: Run) -> None:
    """Raises BadInput unless the fine-tuned run has a model that BertForSequenceClassification can hold."""
    check_keeps_weights(run)
    section, hint = run.recipe.model, "its pre-trained run can be exported, and fine-tuned in transformers"
    if task_of(run).kind == "spans":
        raise BadInput(Problem(f"{run.id} answers questions, and only classifiers are exported", hint=hint))
    if layout_of(vars(section)) != "bert":
        raise BadInput(Problem("transformers has another classifier for rotary positions", run.id, hint=hint))
    if placement(section)[POOLER] != POOLER_DEFAULT:
        raise BadInput(Problem("transformers has no classifier whose pooler is not tanh", run.id, hint=hint))


def _classifier(run: Run, model: BertClassifier, config: Any) -> dict[str, Tensor]:
    """Puts the task's labels into `config`, and returns the last layer. It gives a score in the table's unit."""
    labels = labels_of(task_of(run), run.info["data"])
    names = labels.classes or ("score",)
    config.id2label = dict(enumerate(names))
    config.label2id = {name: index for index, name in enumerate(names)}
    config.problem_type = "single_label_classification" if labels.classes else "regression"
    dense = model.classifier.dense
    return {"classifier.weight": labels.sd * dense.weight, "classifier.bias": labels.sd * dense.bias + labels.mean}


def _layer_activations(model: Bert | Gpt) -> list[Activation]:
    return [activation for slot, activation in activation_slots(model).items() if slot != POOLER]


def _update(path: Path, **values: Any) -> None:
    write_json(path, read_object(path) | values)


def model_type(model: BertSection | GptSection) -> str:
    """The `transformers` model type that matches a recipe's model. Raises BadInput if there is none."""
    problems = [
        Problem(f"transformers has no such model with {getattr(model, key)}", key=f"model.{key}")
        for key, values in SUPPORTED.items()
        if getattr(model, key, values[0]) not in values
    ]
    blocks = {(get(spec.name).gated, widths(model)[slot]) for slot, spec in placement(model).items() if slot != POOLER}
    if len(blocks) > 1:
        problems.append(Problem("transformers has no model with different blocks", key="model.activation_overrides"))
    gated = any(is_gated for is_gated, _ in blocks)
    if gated and layout_of(vars(model)) != "llama":
        problems.append(Problem("transformers has no such model with a gated activation", key="model.activation"))
    if problems:
        raise BadInput(problems)
    if isinstance(model, BertSection) or model.layout == "gpt2":
        return layout_of(vars(model))
    return "llama" if gated else "arcee"


def library_activation(spec: ActivationSpec) -> str | None:
    """The name that `transformers` has for an activation, or None."""
    if spec.matched_scale is not None:
        return None
    written = {"name": spec.name, **canonical(spec.name, spec.options)}
    for name, known in ACTIVATIONS.items():
        if written in (known, {**known, "name": GLUS.get(known["name"])}):
            return name
    return None


def _interleaved(qkv: Tensor, n_heads: int) -> Tensor:
    """Reorders queries, keys and values (3 D, ...) for RoFormer, which rotates adjacent pairs, not half-heads."""
    q_and_k, v = qkv.split([2 * len(qkv) // 3, len(qkv) // 3])
    pairs = q_and_k.unflatten(0, (2 * n_heads, 2, -1)).transpose(1, 2)
    return torch.cat((pairs.flatten(0, 2), v))


def _card(run: Run, auto: str, *, trust: bool) -> str:
    """The model card. User-written content goes in an indented code block, so it is not rendered as Markdown."""
    recipe, origin = recipe_of(run), _origin(run)
    header = {"library_name": "transformers", "license": origin.get("licence") or "unknown", "tags": ["actbench"]}
    facts = {"run": run.id, "results": run.summary, "origin": origin, "recipe": run.info["recipe"]}
    return CARD.substitute(
        header=f"---\n{yaml.safe_dump(header)}---\n",
        name=recipe.name,
        family="BERT" if recipe.model.family == "bert" else "GPT",
        activation=activation_tag(recipe.model),
        version=__version__,
        auto=auto,
        trust=", trust_remote_code=True" if trust else "",
        facts=textwrap.indent(yaml.safe_dump(facts, sort_keys=False), "    "),
    )


def _origin(run: Run) -> dict[str, Any]:
    """The source and licence of the pretrained checkpoint that the run is or was trained from; empty if unknown."""
    if run.kind == "finetune":
        with suppress(BadInput, OSError):
            return _origin(Run(run.folder.parent / run.info["parent"]))
        return {}
    start = run.recipe.start
    if start is None:
        return dict(run.info.get("origin", {}))
    for folder in (run.folder.parent / Path(start.run).name, Path(start.run)):  # the runs may have been moved
        with suppress(BadInput, OSError):  # a damaged or unreadable parent does not prevent the export
            parent = Run(folder)
            if parent.manifest is not None and parent.manifest["files"].get(WEIGHTS) == start.weights:
                return _origin(parent)
    return {}
