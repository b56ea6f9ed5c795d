"""Rejects a trial whose options contradict each other, or whose activations cannot be compared.

A *trial* is one call of `actbench try`. A *setting* is a model and training recipe in which it compares activations.
"""

from actbench.activations import code_hash
from actbench.activations.custom.check import check_for_comparison
from actbench.analysis.statistics import MAX_SEEDS
from actbench.config.model import NO_FEED_FORWARD
from actbench.config.placement import short_name
from actbench.errors import BadInput, Problem
from actbench.evaluation.load import load
from actbench.messages import log
from actbench.study.graph import Graph
from actbench.training.block_notes import describe_blocks
from actbench.training.causality import sees_later_tokens
from actbench.training.plan import Plan
from actbench.trial.request import RUNG_KEYS, Trial
from actbench.trial.settings import HIGHER_RUNGS

MAX_SIZES = 4


def check_trial(trial: Trial) -> None:
    """Raises BadInput for an invalid trial. Logs how each custom block is built, once for each model."""
    _check_ladder(trial)
    _check_options(trial)
    _check_activations(trial)
    models = [each.written.model for of_setting in trial.scaled for each in of_setting]
    for index, model in enumerate(models):
        if model not in models[:index]:
            for line in describe_blocks(model):
                log.info(line)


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
    if not trial.ladder:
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
    if trial.thorough and trial.minutes is not None:
        raise BadInput(Problem("--thorough cannot be given a time limit", "--minutes", hint="leave it out"))
    if trial.thorough and trial.sizes > 1:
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
