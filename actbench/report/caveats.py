"""The caveats of a report: sentences that limit the scope of its verdicts.

Problems that could make a verdict wrong are not handled here, because the analysis then gives no verdict at all. See
analysis/reasons.py.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise

from actbench.analysis.cohorts import cohorts, grouped
from actbench.analysis.grids import shared_draws
from actbench.analysis.labels import label, without_scale
from actbench.analysis.results import Results
from actbench.analysis.rows import Observation, finished, runs_of
from actbench.config import Recipe
from actbench.report.numbers import join, plural
from actbench.store import Run
from actbench.store.schema import MANY_CUT

# The papers' smallest models and shortest training runs exceed these.
PAPER_PARAMETERS, PAPER_TOKENS = 100e6, 1e9
INCOMPARABLE = "cannot be compared with published ones"


def caveats(results: Results) -> list[str]:
    """Returns caveats on missing runs, small scale, synthetic data, machines and tuning."""
    runs = [run for run in results.runs if run.is_finished]
    return [
        *missing_runs(results),
        *_pretraining([run for run in runs if run.measure == "pretrain"]),
        *_checkpoints(runs),
        *_task_data(runs),
        *shared_subset_notes(results.observations),
        *_truncated_examples(runs),
        *_outputs_alone_matched(results),
        *_machines(results),
        *_shared_learning_rates(results),
        *_unequal_searches([run for run in runs if run.kind == "finetune"], results.chosen),
    ]


def missing_runs(results: Results) -> Iterator[str]:
    """Yields a caveat on the runs that have failed, have not finished, or have not started."""
    statuses = Counter(run.status for run in results.runs if not run.is_finished)
    missing = [f"{number} {status}" for status, number in sorted(statuses.items())]
    if results.plan.not_begun:
        missing.append(f"{results.plan.not_begun} not started")
    if missing:
        yield f"The results exclude {plural(statuses.total() + results.plan.not_begun, 'run')} ({join(missing)})."


def _pretraining(runs: Sequence[Run]) -> Iterator[str]:
    """Yields caveats on small models, the built-in corpus, and recipes that treat activations unequally."""
    if not runs:
        return
    recipes = [run.recipe for run in runs]
    parameters = max(run.info["model"]["parameters"] for run in runs)
    tokens = max(run.summary["tokens"] for run in runs)
    on_text = any(recipe.corpus.source != "recall" for recipe in recipes)  # ReBased's models of recall are small too
    if on_text and (parameters < PAPER_PARAMETERS or tokens < PAPER_TOKENS):
        yield "These are small-scale results: the papers train at least 100 M parameters on billions of tokens."
    if any(map(_has_builtin_text, recipes)):
        yield "The built-in corpus is small and of one genre, not a general pre-training corpus."
    timed = {recipe.name for recipe in recipes if recipe.budget.minutes}
    if timed:
        yield (
            f"{join(sorted(timed))}: the budget is in minutes, so the verdicts are at equal training time. "
            "A slower activation saw fewer tokens."
        )
    as_released = {run.recipe.name for run in runs if run.info["recipe"]["model"].get("ffn_in_std") == "as_released"}
    if as_released:
        yield (
            f"{join(sorted(as_released))}: the feed-forward input weights are initialised as in RAFT's released code, "
            "which makes them smaller before a rational function. These verdicts therefore compare the activation "
            "together with its initialisation."
        )


def _checkpoints(runs: Sequence[Run]) -> Iterator[str]:
    """Yields a caveat on each published checkpoint, with the effect of swapping its activation."""
    for run in runs:
        if run.measure == "import":
            origin = run.info["origin"]
            caveat = f"{run.id} is the pretrained checkpoint {origin['from']}, whose training is not recorded here."
            if swap := run.summary.get("swap"):
                change = f"{100 * swap['relative']:.2g}% of their standard deviation"
                caveat += f" Its activation was swapped for {label(run)}, which changed its logits by {change}."
            yield caveat


def _has_builtin_text(recipe: Recipe) -> bool:
    parts = recipe.corpus.parts if recipe.corpus.source == "mixture" else [recipe.corpus]
    return any(part.source == "builtin" for part in parts)


def _task_data(runs: Sequence[Run]) -> Iterator[str]:
    """Yields caveats on synthetic or subsampled task data, and on epochs selected on the reported data."""
    tuned = [run for run in runs if run.measure == "finetune"]
    zero_shot = [run for run in runs if run.measure == "zero-shot"]

    stand_ins = _tasks(run for run in tuned if run.info["task"]["stand_in"])
    if stand_ins:
        yield (
            f"The data of {stand_ins} is a synthetic stand-in. The scores show that fine-tuning works, but "
            f"{INCOMPARABLE}. Chance level is an accuracy of 50% or a correlation of 0."
        )
    subset_sizes = {_subset_size(run) for run in zero_shot if run.info["data"]["subset"]}
    if subset_sizes:
        yield f"Zero-shot scores on a subset of the published items {INCOMPARABLE}: {join(sorted(subset_sizes))}."
    official = _tasks(run for run in tuned if run.info["finetune"].get("protocol") == "official")
    if official:
        yield (
            f"The score on {official} is that of the best epoch on the development set itself (protocol official). "
            "This inflates every activation's score, and the noisiest activation's score the most."
        )


def shared_subset_notes(observations: Iterable[Observation]) -> Iterator[str]:
    """Yields a note for each training-set size at which several pairs were fine-tuned on the same random subset."""
    by_size = grouped(finished(observations), lambda each: each.setup.suite and each.setup.suite.train_size)
    for size, of_size in by_size.items():
        if isinstance(size, int) and (draws := shared_draws((each.seed, each.repeat) for each in of_size)):
            yield (
                f"The pairs share {plural(len(draws), 'random subset')} of {size:,} training examples, so the verdicts "
                "hold only for those examples. To give each pair its own subset, delete these runs and fine-tune again."
            )


def _truncated_examples(runs: Sequence[Run]) -> Iterator[str]:
    for task, of_task in grouped([run for run in runs if run.task], lambda run: run.task).items():
        shares = []
        for run in of_task:
            shares += [share for name, share in run.summary.get("truncated", {}).items() if name != "train"]
        if max(shares, default=0.0) >= MANY_CUT:
            yield f"On {task}, {max(shares):.0%} of the scored examples exceeded the context length and were truncated."


def _tasks(runs: Iterable[Run]) -> str:
    """Names the runs' tasks, as in "cola and rte"; empty without runs."""
    return join(sorted({run.info["task"]["name"] for run in runs}))


def _subset_size(run: Run) -> str:
    """Describes how many items a zero-shot run was scored on and, for BLiMP, how many paradigms."""
    data = run.info["data"]
    paradigms = f", {data['paradigms']} of {data['of_paradigms']} paradigms" if "paradigms" in data else ""
    of = "items" if data["of"] is None else f"of {data['of']:,}"
    return f"{run.info['task']['name']} ({data['items']:,} {of}{paradigms})"


def _outputs_alone_matched(results: Results) -> Iterator[str]:
    """Yields a caveat on activations for which scale matching, c f(kx), left the input scale k at 1.

    The caveat cannot say why k is 1: the run does not record the reason, and a report never executes a user's code.
    """
    labels = set()
    for each in results.observations:
        scale = each.run and each.run.recipe.model.activation.matched_scale
        if scale and scale.input == 1:
            labels.add(without_scale(each.activation))
    if labels:
        yield (
            f"Scale matching rescaled only the outputs of {join(sorted(labels))}. Unless f(kx) is a multiple of f(x), "
            "as for ReLU, a scale-matched result may still depend on the scale of the function's input."
        )


def _machines(results: Results) -> Iterator[str]:
    """Yields a caveat on the hardware and software that differ between compared runs."""
    models: dict[str, dict[str, None]] = {}
    for comparison in results.comparisons:
        machines = [_machine(run) for run in runs_of([*comparison.observations, *comparison.baseline_observations])]
        for first, other in pairwise(machines):
            for name in first:
                if first[name] != other[name]:
                    models.setdefault(comparison.setup.model, {})[name] = None
    for differing, names in grouped(models, lambda model: join(models[model])).items():
        yield f"The runs of {join(names)} differ in {differing}, so rounding differs and speeds are not comparable."


def _machine(run: Run) -> dict[str, object]:
    """Returns the hardware and software that may differ within a pair, keyed by the name that the caveat uses."""
    hardware, environment = run.info["hardware"], run.info["environment"]
    return {
        "processor": environment.get("processor"),
        "number of cores": environment.get("cores"),
        "GPU": environment.get("gpu"),
        "number of threads": hardware.get("threads"),
        "number of devices": hardware.get("devices"),
        "compilation": hardware["compiled"],
        "attention dropout masks": hardware.get("fused_dropout") and hardware.get("pieces", 1),
        "platform": environment.get("platform"),
        "version of Python": environment.get("python"),
        "version of actbench": environment.get("actbench"),
        "versions of libraries": environment.get("libraries"),
    }


def _shared_learning_rates(results: Results) -> Iterator[str]:
    untuned = []
    for comparison in results.pretraining:
        runs = runs_of([*comparison.observations, *comparison.baseline_observations])
        if len({run.recipe.optimizer.lr for run in runs}) == 1 and not results.grids.is_tuned(runs[0]):
            untuned.append(comparison.setup.model)
    if untuned:
        yield f"In {join(dict.fromkeys(untuned))}, the verdicts hold for one learning rate, which was not tuned."


def _unequal_searches(runs: Sequence[Run], chosen: Sequence[str]) -> Iterator[str]:
    """Yields a caveat if one activation was fine-tuned over more grid points than another."""
    uneven: dict[str, list[str]] = {}
    for cohort in cohorts(runs, chosen):
        points = {variant.label: choice.points for variant in cohort.variants for choice in variant.choices.values()}
        if len(set(points.values())) > 1:
            searches = join(f"{name} over {plural(number, 'grid point')}" for name, number in points.items())
            uneven.setdefault(searches, []).append(f"{cohort.task} of {cohort.name}")
    for searches, places in uneven.items():
        yield f"On {join(places)}, we tuned {searches}. The verdicts compare each activation with its tuning budget."
