"""Rejects a trial whose options contradict each other, or whose activations cannot be compared.

A *trial* is one call of `actbench try`. A *setting* is a model and training recipe in which it compares activations.
"""

from typing import Any

from actbench.activations import code_hash
from actbench.activations.custom.check import check_for_comparison
from actbench.analysis.observations import sizes_differ
from actbench.analysis.statistics import ENOUGH_PAIRS, MAX_SEEDS
from actbench.config.model import NO_FEED_FORWARD
from actbench.config.placement import placement, short_name
from actbench.errors import BadInput, Problem
from actbench.evaluation.load import load
from actbench.messages import log
from actbench.nn.size import size
from actbench.report.numbers import other_size
from actbench.study.graph import Graph
from actbench.training.block_notes import bias_remedy, describe_blocks, size_remedy
from actbench.training.causality import sees_later_tokens
from actbench.training.plan import Plan
from actbench.trial.modes import LADDER, THOROUGH
from actbench.trial.request import RUNG_KEYS, Trial
from actbench.trial.scales import Scaled
from actbench.trial.settings import HIGHER_RUNGS

MAX_SIZES = 4


def check_trial(trial: Trial) -> None:
    """Raises BadInput for an invalid trial. Logs how custom blocks are built, and warns if a verdict is impossible."""
    _check_ladder(trial)
    _check_options(trial)
    _check_activations(trial)
    for index in range(
        1 if trial.mode is LADDER else len(trial.settings)
    ):  # a ladder may stop before its larger models
        announce_setting(trial, index)
    if trial.seeds < ENOUGH_PAIRS and trial.mode is not LADDER:  # a ladder has a warning of its own
        log.warning(f"{trial.seeds} seeds are too few for a verdict (give --seeds {ENOUGH_PAIRS})")


def announce_setting(trial: Trial, index: int) -> None:
    """Logs how custom blocks are built in this setting. Warns about each unfair comparison, and suggests a remedy."""
    setting = trial.settings[index]
    if setting.recipe.model in [recipe.model for recipe in trial.recipes[:index]]:
        return
    for scaled in trial.scaled[index]:
        for line in describe_blocks(scaled.written.model):
            log.info(line)
    baseline, *others = trial.scaled[index]
    for scaled in others:
        title = "" if trial.mode.has_first_look else setting.title  # short and long runs use the same model
        _warn_of_size(scaled, baseline, title)
        if index == 0 and scaled.has_biases and not baseline.has_biases:
            reason = f"{scaled.activation} has biases that {baseline.activation} lacks, so a gain would not count"
            log.warning(f"{reason} ({bias_remedy(scaled.written.model)})")


def _warn_of_size(scaled: Scaled, baseline: Scaled, title: str) -> None:
    ratio = _size(scaled)["parameters"] / _size(baseline)["parameters"]
    if not sizes_differ(ratio):
        return
    cause = max(scaled, baseline, key=lambda each: abs(_size(each)["parameters_ratio_to_gelu"] - 1))
    model = cause.written.model
    remedy = size_remedy(model, placement(model)["layers.0"], may_set_d_ff=not title)
    if cause is baseline:
        remedy = f"for {baseline.activation}, {remedy}"
    where = f" {title}" if title else ""
    reason = f"its model has {other_size(ratio)} than {baseline.activation}'s"
    log.warning(f"{scaled.activation} will get no verdict{where}: {reason} ({remedy})")


def _size(scaled: Scaled) -> dict[str, Any]:
    recipe = scaled.written
    return size(recipe.model, recipe.tokenizer.vocab_size, recipe.batch.length)


def check_finished_runs(graph: Graph) -> None:
    """Raises BadInput if a finished GPT run that the trial would reuse sees future tokens.

    Runs from actbench 0.2 were not checked for causality.
    """
    for node in graph.nodes:
        plan = node.plan
        if not isinstance(plan, Plan) or not plan.code or plan.recipe.model.family != "gpt":
            continue
        try:
            model = load(node.run)
        except BadInput:  # it is not finished, has no weights, or may not run its code
            continue
        tokens = next(plan.validation_batches())["tokens"][0]
        if sees_later_tokens(model, tokens, plan.vocab_size):
            message = f"lets the finished run {node.run.id} see later tokens, so it gets no verdict"
            raise BadInput(Problem(message, node.activation, hint="work on dim=-1 alone"))


def _check_ladder(trial: Trial) -> None:
    if trial.mode is not LADDER:
        if trial.rungs is not None:
            raise BadInput(Problem("applies only to a scaling ladder", "--rungs", hint="add --ladder"))
        return
    if not trial.is_first_rung:
        hint = f"leave out --recipe and any --set of {', '.join(RUNG_KEYS)}; to widen any recipe, use --sizes"
        raise BadInput(Problem("uses its own recipes", "--ladder", hint=hint))
    if trial.rungs is not None and not 1 <= trial.rungs <= 1 + len(HIGHER_RUNGS):
        raise BadInput(Problem(f"needs 1 to {1 + len(HIGHER_RUNGS)}, not {trial.rungs}", "--rungs"))


def _check_options(trial: Trial) -> None:
    if not 2 <= trial.seeds <= MAX_SEEDS:
        raise BadInput(Problem(f"needs 2 to {MAX_SEEDS:,}, not {trial.seeds:,}", "--seeds"))
    if not 1 <= trial.sizes <= MAX_SIZES:
        raise BadInput(Problem(f"needs 1 to {MAX_SIZES}, not {trial.sizes}", "--sizes"))
    if len(trial.specs) < 2:
        raise BadInput(Problem(f"{trial.against[0]} is the baseline itself", hint="--against names another baseline"))
    if sum((trial.minutes is not None, trial.steps is not None, trial.sets("budget"))) > 1:
        raise BadInput("--minutes, --steps and --set budget all set the training length: give one of them")
    if trial.mode is THOROUGH and trial.minutes is not None:
        raise BadInput(Problem("--thorough cannot be given a time limit", "--minutes", hint="leave it out"))
    if trial.mode is THOROUGH and trial.sizes > 1:
        raise BadInput(Problem("--thorough already trains two model sizes", "--sizes", hint="leave it out"))
    if not trial.recipes[0].model.has_feed_forward:
        raise BadInput(Problem(NO_FEED_FORWARD, "--recipe", hint="a study with the axis model.attention compares it"))
    if trial.recipes[0].model.activation_scale == "matched":
        key, message = "model.activation_scale", "try trains each activation both unscaled and scale-matched"
        raise BadInput(Problem(message, key=key, hint=f"--set {key}=as_written"))


def _check_activations(trial: Trial) -> None:
    for text, spec in trial.specs.items():
        check_for_comparison(spec.name, spec.options, text)
    baseline, *others = trial.specs.values()
    for spec in others:
        if spec.name == baseline.name or short_name(spec.name) != short_name(baseline.name):
            continue
        # Labels distinguish activations of the same name by a hash of their code, which a built-in one lacks.
        own_hash, baseline_hash = (code_hash(each.name, options=each.options) for each in (spec, baseline))
        if own_hash is None or baseline_hash is None:
            raise BadInput(Problem("it has the baseline's name", spec.name, hint="rename it in its file"))
        if own_hash == baseline_hash and spec.options == baseline.options:
            raise BadInput(Problem(f"it has the same code as the baseline, {baseline.name}", spec.name))
