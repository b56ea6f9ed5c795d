"""Run labels: the activation's name and its non-default settings."""

import json
import re
from collections import Counter
from collections.abc import Collection, Sequence

from actbench.activations.arguments import BLOCK
from actbench.analysis.grids import coefficients_learn, tuning_mode
from actbench.config.finetuning import COEFFICIENT_SETTINGS, FULL
from actbench.config.model import Selector
from actbench.config.placement import POOLER, POOLER_DEFAULT, format_slots, is_scaled, short_name, written_placement
from actbench.config.schema import ActivationOptimizer, ActivationSpec, BertSection, GptSection
from actbench.store import Run, identity_hash

MAX_VALUE_LENGTH = 16  # a value whose JSON has more characters than this is replaced by a hash
MATCHED = "matched scale"
ATTENTION = "{} attention"


def label(run: Run, chosen: Collection[str] = (), *, optimizer: bool = True) -> str:
    """Returns the activation's name with its non-default settings, as in "raf (init=relu, lr=0.01)".

    Omits the fine-tuning settings in `chosen`, which a grid search selected. If `optimizer` is False, also omits the
    optimiser settings of the coefficients.
    """
    mode = tuning_mode(run)
    parts = [] if mode == FULL else [f"tune={mode}"]
    if optimizer:
        parts += _optimizer_settings(run, chosen)
    return activation_label(run.recipe.model, parts)


def activation_label(model: BertSection | GptSection, extra: Sequence[str] = ()) -> str:
    """Returns the model's activation, followed in brackets by its `treatment` and the `extra` settings."""
    name = short_name(model.activation_name)
    parts = [*treatment(model), *extra]
    return f"{name} ({', '.join(parts)})" if parts else name


def unique_labels(labelled: Collection[tuple[str, str]]) -> dict[tuple[str, str], str]:
    """Maps each (label, code hash) to a unique label, by appending the hash to duplicates: "mine #1a2b".

    A built-in activation has an empty hash, and keeps its label.
    """
    uses = Counter(label for label, _ in set(labelled))
    return {
        (label, code_hash): f"{label} #{code_hash[:4]}" if code_hash and uses[label] > 1 else label
        for label, code_hash in labelled
    }


def without_scale(label: str) -> str:
    return _without(MATCHED, label)


def without_attention(label: str) -> str:
    """Returns the label of the same activation with softmax in attention."""
    return _without(ATTENTION.format(attention_in_label(label)), label)


def attention_in_label(label: str) -> str:
    """Returns "based" for "relu (based attention)", and "softmax" for a label that names no attention."""
    named = re.search(r"(\w+) attention[,)]", label)
    return named[1] if named else "softmax"


def with_attention(activation: str, label: str) -> str:
    """Returns the activation's name with the attention of `label`, as in "gelu" or "gelu (based attention)"."""
    attention = attention_in_label(label)
    return activation if attention == "softmax" else f"{activation} ({ATTENTION.format(attention)})"


def usual_partner(label: str, baseline: str, available: Collection[str]) -> str:
    """Returns the label to compare `label` with: the baseline with the same attention and scale, if `available`.

    The pair then differs in only one respect. A baseline with another attention or a matched scale is itself compared
    with the unmodified baseline.
    """
    others = [other for other in available if other not in (label, baseline)]
    partner = baseline
    for other in others:
        has_its_attention = attention_in_label(other) == attention_in_label(label)
        if has_its_attention and without_attention(other) == without_attention(baseline):
            partner = other
    if MATCHED in label:
        for other in others:
            if MATCHED in other and without_scale(other) == partner:
                return other
    return partner


def _without(part: str, label: str) -> str:
    for with_part, without in ((f" ({part})", ""), (f", {part}", ""), (f"({part}, ", "(")):
        label = label.replace(with_part, without)
    return label


def labels(runs: Sequence[Run], chosen: Collection[str] = ()) -> list[str]:
    """Returns a label per run, with the coefficients' optimiser settings only where needed to disambiguate."""
    pairs = [(label(run, optimizer=False), label(run, chosen)) for run in runs]
    meanings = Counter(short for short, _ in set(pairs))  # how many full labels each short one stands for
    return [short if meanings[short] == 1 else full for short, full in pairs]


def treatment(model: BertSection | GptSection) -> list[str]:
    """Returns the parts of a label that describe the activation's non-default settings.

    They cover its options, per-layer overrides, the attention function and scale matching. Options that are too long to
    show are replaced by a hash.
    """
    placed = written_placement(model)
    slots_of: dict[str, list[str]] = {}
    for slot, spec in placed.items():
        if slot != POOLER and _describe(spec) != _describe(model.activation):
            slots_of.setdefault(_describe(spec), []).append(slot)
    parts = _short_options(model.activation)
    parts += [f"{format_slots(slots)} {name}" for name, slots in slots_of.items()]
    if placed.get(POOLER, POOLER_DEFAULT) != POOLER_DEFAULT:
        parts.append(f"{POOLER} {_describe(placed[POOLER])}")
    if model.has_feed_forward and model.attention != "softmax":
        parts.append(ATTENTION.format(model.attention))
    if is_scaled(model):
        parts.append(MATCHED)
    if isinstance(model, GptSection) and model.moe and model.moe.activation_sharing == "expert":
        parts.append("one an expert")
    long_options = {slot: _options(spec, long=True) for slot, spec in placed.items() if _options(spec, long=True)}
    if long_options:
        parts.append(f"numbers #{identity_hash(long_options)[:4]}")
    return parts


def _describe(spec: ActivationSpec) -> str:
    """Returns an activation with its short options: "raf degrees=[3, 2]"."""
    return " ".join([short_name(spec.name), *_short_options(spec)])


def _short_options(spec: ActivationSpec) -> list[str]:
    return ["block" if key == BLOCK else f"{key}={value}" for key, value in _options(spec, long=False).items()]


def _options(spec: ActivationSpec, *, long: bool) -> dict[str, object]:
    """Returns the options that are too long for a label if `long` is True, and the options that fit if it is False."""
    options = sorted(spec.options.items())
    return {key: value for key, value in options if (len(json.dumps(value)) > MAX_VALUE_LENGTH) == long}


def _optimizer_settings(run: Run, chosen: Collection[str]) -> list[str]:
    """Returns the non-default optimiser settings of a run's activation coefficients."""
    if run.info["model"]["activation_parameters"] == 0:
        return []
    optimizer = run.info["recipe"].get("optimizer", {})
    defaults = ActivationOptimizer().model_dump()
    settings = sorted(optimizer.get("activation", {}).items())
    parts = [f"{key}={value}" for key, value in settings if defaults.get(key) != value]
    for override in optimizer.get("activation_overrides", []):
        selector = Selector.model_validate({key: override[key] for key in Selector.model_fields if key in override})
        where = selector.slot or f"layers {selector.layers}"
        changed = sorted(override.keys() - Selector.model_fields.keys())
        parts += [f"{where} {key}={override[key]}" for key in changed]
    if coefficients_learn(run):
        for key in COEFFICIENT_SETTINGS:
            value = run.info.get("finetune", {}).get(key)
            if key not in chosen and value is not None:
                parts.append(f"{key}={value}" if isinstance(value, bool) else f"{key}={value:g}")
    return parts
