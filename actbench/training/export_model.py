"""Exports a finished run as a folder that `transformers` loads: configuration, weights, tokenizer and model card.

An activation that `transformers` lacks is included as a small Python file.
"""

import textwrap
from contextlib import redirect_stderr, suppress
from io import StringIO
from pathlib import Path
from string import Template
from typing import Any

import torch
import yaml
from safetensors.torch import save_file
from torch import Tensor, nn

from actbench import __version__
from actbench.activations import Activation, canonical, get
from actbench.activations.loading import error_text
from actbench.config.placement import POOLER, POOLER_DEFAULT, activation_tag, placement
from actbench.config.schema import ActivationSpec, BertSection, GptSection
from actbench.errors import BadInput, Problem
from actbench.evaluation.load import WEIGHTS, check_pretrained, load, recipe_of, tokenizer_of
from actbench.files import read_object
from actbench.nn.bert import Bert
from actbench.nn.build import activation_slots
from actbench.nn.gpt import Gpt
from actbench.nn.hugging_face import (
    ACTIVATIONS,
    GLUS,
    KEYS,
    NAMES,
    import_transformers,
    layout_of,
    to_transformers,
    write_config,
)
from actbench.nn.width import widths
from actbench.store import Run
from actbench.store.atomic import check_new, new_folder, write_json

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
SUBCLASS = Template("""

class Actbench$base(OwnActivations, $base):
    pass


Actbench$base.register_for_auto_class("$auto")
""")
CODE = Template('''"""Models with the activation functions that they were trained with, which transformers lacks.

Each `activation_N` is a function's graph as torch.export writes it: coefficients and inputs (N, F) to outputs (N, F).
"""

from copy import copy

import torch
from torch import inf, nan, nn
from transformers import $bases

$functions

LAYERS = [
$layers]


class Activation(nn.Module):
    """A function of (..., F) with learned coefficients, computed in fp32."""

    def __init__(self, function, tensors):
        super().__init__()
        self.function, self.names = function, list(tensors)
        for name, (shape, dtype, learned) in tensors.items():
            zeros = torch.zeros(shape, dtype=dtype)
            self.register_parameter(name, nn.Parameter(zeros)) if learned else self.register_buffer(name, zeros)

    def forward(self, *inputs):
        self.device = inputs[0].device
        tensors = [*(getattr(self, name) for name in self.names), *(x.flatten(0, -2) for x in inputs)]
        (y,) = self.function(self, *(x.float() if x.is_floating_point() else x for x in tensors))
        return y.reshape(inputs[0].shape).to(inputs[0].dtype)


class GatedMLP(nn.ModuleDict):
    """A Llama's feed-forward block whose activation receives both the gate and the value."""

    def forward(self, x):
        return self.down_proj(self.act_fn(self.gate_proj(x), self.up_proj(x)))


class OwnActivations:
    """Builds a model of transformers, and replaces its activations."""

    def __init__(self, config):
        unknown, config.$key = config.$key, "$placeholder"
        super().__init__(config)
        if hasattr(getattr(self, "classifier", None), "config"):  # RoFormer's looks its activation up at each call
            self.classifier.config = copy(config)
        config.$key = unknown  # so that loading without this file fails
        for layer, (function, tensors) in zip(self.base_model.$layer, LAYERS):
            layer.$activation = Activation(function, tensors)
            if config.model_type == "llama":
                layer.mlp = GatedMLP(layer.mlp.named_children())
$classes''')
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
    """Writes a pre-trained run's model into a new folder, and returns facts as JSON data.

    Raises BadInput for a run that is not a finished pre-training, for a model with no `transformers` equivalent, and
    for a non-empty folder.
    """
    check_new(folder)
    check_pretrained(run)
    recipe = recipe_of(run)
    section = recipe.model
    kind = model_type(section)
    model, tokenizer, layout = load(run).eval(), tokenizer_of(run), layout_of(vars(section))
    specs = [spec for slot, spec in placement(section).items() if slot != POOLER]
    width = next(width for slot, width in widths(section).items() if slot != POOLER)  # which all layers have
    config = write_config({**vars(section), "d_ff": width}, kind, len(model.tokens.weight), recipe.batch.length)
    for token in ("bos", "eos", "pad"):
        setattr(config, f"{token}_token_id", getattr(tokenizer, f"{token}_token_id"))
    auto, classes = "AutoModelForCausalLM", import_transformers().MODEL_FOR_CAUSAL_LM_MAPPING
    if section.family == "bert":
        auto, classes = "AutoModelForMaskedLM", import_transformers().MODEL_FOR_MASKED_LM_MAPPING
    base = classes[type(config)].__name__
    config.architectures, config.dtype = [base], "float32"

    state = model.state_dict()
    scale = model.layers[0].residual_scale  # DeepNet's: norm(a x + f(x)) is norm(x + f(x) / a)
    state |= {name: tensor / scale for name, tensor in state.items() if name.endswith(SCALED)}
    if kind == "roformer":
        state |= {name: _interleaved(state[name], section.n_heads) for name in state if ".qkv." in name}
    tensors = to_transformers(state, layout, section.n_layers)
    unused = ("cls.predictions.decoder.", *(["lm_head."] if config.tie_word_embeddings else []))
    # Only a published checkpoint's pooler is trained, and `transformers` has it with tanh alone.
    if "pooler" in _origin(run).get("new", ["pooler"]) or placement(section).get(POOLER) != POOLER_DEFAULT:
        unused += (f"{kind}.pooler.",)
    tensors = {name: tensor for name, tensor in tensors.items() if not name.startswith(unused)}

    known = {library_activation(spec) for spec in specs}
    if section.family == "bert":  # config.json sets one activation for both the blocks and the head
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
        code, coefficients = _code(model, bases, layout, width, (key, getattr(config, key)))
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
    written = {"name": spec.name, **canonical(spec.name, spec.options)}
    for name, known in ACTIVATIONS.items():
        if written in (known, {**known, "name": GLUS.get(known["name"])}):
            return name
    return None


class _Compute(nn.Module):
    """An activation's `compute` as a module."""

    def __init__(self, activation: Activation):
        super().__init__()
        self.activation = activation

    def forward(self, inputs: list[Tensor]) -> Tensor:
        return self.activation.compute(*inputs)


@torch.no_grad()  # otherwise a `with torch.no_grad()` in the activation becomes a subgraph
def _graph(activation: Activation, width: int) -> torch.export.ExportedProgram:
    """Exports the activation as a single graph with inputs (N, F). Raises BadInput if that fails."""
    inputs = [torch.ones(3, width) for _ in range(1 + activation.gated)]
    rows = [{0: torch.export.Dim.DYNAMIC} for _ in inputs]
    try:
        with redirect_stderr(StringIO()):  # torch prints the partial graph there
            program = torch.export.export(_Compute(activation), (inputs,), dynamic_shapes=(rows,))
        if list(program.graph_module.children()):
            raise ValueError("it is several graphs")
    except Exception as error:  # torch may raise anything while tracing user code
        hint = "torch.export must make one graph of it: use torch.where in the place of `if`, and no autocast"
        raise BadInput(Problem(f"cannot be exported: {error_text(error)}", key="model.activation", hint=hint)) from None
    return program


def _code(
    model: Bert | Gpt, bases: dict[str, str], layout: str, width: int, setting: tuple[str, str]
) -> tuple[str, dict[str, Tensor]]:
    """Returns source for subclasses of `bases` with the activations of `model`, and their coefficients by their keys.

    `bases` are by their Auto class. `setting` is the configuration's key for the activation, and the value that they
    are built with.
    """
    names, functions, layers, coefficients = NAMES[layout], dict[str, str](), list[str](), dict[str, Tensor]()
    activations = (activation for slot, activation in activation_slots(model).items() if slot != POOLER)
    for number, activation in enumerate(activations):
        program = _graph(activation, width)
        tensors = {**program.state_dict, **program.constants}
        targets = [spec.target for spec in program.graph_signature.input_specs if spec.target is not None]
        shapes = {}
        for target in targets:
            name = target.removeprefix("activation.").replace(".", "_")
            shapes[name] = (tuple(tensors[target].shape), tensors[target].dtype, tensors[target].requires_grad)
            coefficients[f"{names.layer}.{number}.{names.activation}.{name}"] = tensors[target]
        code = program.graph_module.code.strip().replace("device(type='cpu')", "self.device")
        function = functions.setdefault(code, f"activation_{len(functions)}")
        layers.append(f"    ({function}, {shapes}),\n")
    written = "\n\n\n".join(code.replace("def forward(", f"def {name}(", 1) for code, name in functions.items())
    source = CODE.substitute(
        bases=", ".join(bases.values()),
        functions=written,
        layers="".join(layers),
        key=setting[0],
        placeholder=setting[1],
        layer=names.layer.partition(".")[2],
        activation=names.activation,
        classes="".join(SUBCLASS.substitute(auto=auto, base=base) for auto, base in bases.items()),
    )
    return source, coefficients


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
    start = run.recipe.start
    if start is None:
        return dict(run.info.get("origin", {}))
    for folder in (run.folder.parent / Path(start.run).name, Path(start.run)):  # the runs may have been moved
        with suppress(BadInput, OSError):  # a damaged or unreadable parent does not prevent the export
            parent = Run(folder)
            if parent.manifest is not None and parent.manifest["files"].get(WEIGHTS) == start.weights:
                return _origin(parent)
    return {}
