"""The caveats of a report: sentences that limit the scope of its verdicts.

Problems that could make a verdict wrong are not handled here, because the analysis then gives no verdict at all. See
analysis/observations.py.

A cohort is a group of runs that differ only in activation and seeds. A variant is a cohort's runs with one activation.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from actbench.analysis.baselines import Baseline, baseline_in
from actbench.analysis.cohorts import Cohort, Variant, grouped, seed_key
from actbench.analysis.comparisons import cohorts_by_result
from actbench.analysis.labels import activation_label, without_attention, without_scale
from actbench.analysis.task_means import shared_draws
from actbench.config import Recipe
from actbench.report.numbers import fixed, join, plural, value_range
from actbench.store import Run
from actbench.store.schema import MANY_CUT

# The papers' smallest models and shortest training runs exceed these.
PAPER_PARAMETERS, PAPER_TOKENS = 100e6, 1e9
INCOMPARABLE = "cannot be compared with published ones"


def caveats(
    runs: Sequence[Run], baseline: Baseline, chosen: Sequence[str] = (), tuning_runs: Sequence[Run] = ()
) -> list[str]:
    """Returns caveats on missing runs, small scale, synthetic data and tuning.

    `chosen` are the grid-searched keys, and `tuning_runs` are the runs of the grid searches over recipe keys.
    """
    finished = [run for run in runs if run.status == "finished"]
    compared, _ = cohorts_by_result(runs, chosen)
    models = [cohort for cohort in compared if cohort.measure == "pretrain"]
    tuned = {run.recipe.name for run in tuning_runs if "optimizer.lr" in chosen}
    return [
        *_unfinished(runs),
        *_leaks(runs),
        *_pretraining([run for run in finished if run.measure == "pretrain"]),
        *_task_data(finished),
        *shared_subset_notes(compared),
        *_uninformative_scores(finished),
        *_outputs_alone_matched(compared),
        *_two_baselines(compared, baseline),
        *machine_caveats(compared),
        *_unequal_dropout(compared),
        *_shared_learning_rates([cohort for cohort in models if cohort.runs[0].recipe.name not in tuned]),
        *_unequal_searches(compared, baseline),
    ]


def _two_baselines(compared: Sequence[Cohort], baseline: Baseline) -> Iterator[str]:
    for name, cohorts in grouped(compared, lambda cohort: baseline_in(cohort, baseline)).items():
        yield from _other_baselines(cohorts, name)


def _other_baselines(compared: Sequence[Cohort], baseline: str) -> Iterator[str]:
    labels = {variant.label for cohort in compared for variant in cohort.variants}
    for label in sorted(labels - {baseline}):
        if baseline in labels and without_scale(label) == baseline:
            yield f"Other scale-matched activations are compared with {label}. Costs are relative to {baseline}."
    has_other_activations = len(set(map(without_attention, labels))) > 1
    for label in sorted(labels - {baseline}):
        if has_other_activations and baseline in labels and without_attention(label) == without_attention(baseline):
            yield f"Other activations with the same attention as {label} are compared with it, not with {baseline}."


def _unfinished(runs: Sequence[Run]) -> Iterator[str]:
    statuses = Counter(run.status for run in runs if run.status != "finished")
    if statuses:
        how = join(f"{number} {status}" for status, number in sorted(statuses.items()))
        yield f"All results exclude {plural(statuses.total(), 'unfinished run')} ({how})."


def _leaks(runs: Sequence[Run]) -> Iterator[str]:
    labels = Counter(activation_label(run.recipe.model) for run in runs if run.leaked)
    for label, number in labels.items():
        yield f"{label} gets no verdict: it let the model see future tokens in {plural(number, 'run')}."


def _pretraining(runs: Sequence[Run]) -> Iterator[str]:
    """Yields caveats on small models, the built-in corpus, and recipes that treat activations unequally."""
    if not runs:
        return
    recipes = [run.recipe for run in runs]
    parameters = max(run.info["model"]["parameters"] for run in runs)
    tokens = max(run.summary["tokens"] for run in runs)
    on_text = any(recipe.corpus.source != "recall" for recipe in recipes)  # ReBased's models of recall are small too
    if on_text and (parameters < PAPER_PARAMETERS or tokens < PAPER_TOKENS):
        yield (
            "These are small-scale results, and do not replicate the papers' numbers. The models in the papers have at "
            "least 100 M parameters and were trained on billions of tokens."
        )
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


def _has_builtin_text(recipe: Recipe) -> bool:
    parts = recipe.corpus.parts if recipe.corpus.source == "mixture" else [recipe.corpus]
    return any(part.source == "builtin" for part in parts)


def _task_data(runs: Sequence[Run]) -> Iterator[str]:
    """Yields caveats on synthetic, subsampled or truncated task data, and on epochs selected on the reported data."""
    tuned = [run for run in runs if run.measure == "finetune"]
    transfers = [run for run in runs if run.measure == "transfer"]
    zero_shot = [run for run in runs if run.measure == "zero-shot"]

    sizes = [run.summary["train_examples"] for run in tuned if run.info["finetune"].get("train_size")]
    if sizes:
        yield f"Fine-tuning used a subset of {value_range(sizes, fixed(0))} training examples per task."
    stand_ins = _tasks(run for run in tuned if run.info["task"]["stand_in"])
    if stand_ins:
        yield (
            f"The data of {stand_ins} is a synthetic stand-in. The scores show that fine-tuning works, but "
            f"{INCOMPARABLE}. Chance level is an accuracy of 50% or a correlation of 0."
        )
    subsets = _tasks(run for run in tuned + transfers if run.info["data"].get("subset"))
    if subsets:
        yield f"The data of {subsets} is a subset of the published set: scores {INCOMPARABLE}."
    subset_sizes = {_subset_size(run) for run in zero_shot if run.info["data"]["subset"]}
    if subset_sizes:
        yield f"Zero-shot scores on a subset of the published items {INCOMPARABLE}: {join(sorted(subset_sizes))}."
    truncated = _tasks(run for run in zero_shot if run.summary.get("cut_items") or run.summary.get("cut_contexts"))
    if truncated:
        yield f"Some contexts of {truncated} exceed the model's context length, and were truncated on the left."
    official = _tasks(run for run in tuned if run.info["finetune"].get("protocol") == "official")
    if official:
        yield (
            f"The score on {official} is that of the best epoch on the development set itself (protocol official). "
            "This inflates every activation's score, and the noisiest activation's score the most."
        )


def shared_subset_notes(compared: Iterable[Cohort]) -> list[str]:
    """Returns a note for each training-set size at which several pairs were fine-tuned on the same random subset."""
    shared: dict[int, set[int]] = {}
    for cohort in compared:
        draws = shared_draws(map(seed_key, cohort.runs))
        if draws and isinstance(cohort.train_size, int):
            shared.setdefault(cohort.train_size, set()).update(draws)
    return [
        f"The pairs share {plural(len(draws), 'random subset')} of {size:,} training examples, so the verdicts hold "
        "only for those examples. To give each pair its own subset, delete these runs and fine-tune again."
        for size, draws in sorted(shared.items())
    ]


def _uninformative_scores(runs: Sequence[Run]) -> Iterator[str]:
    """Yields caveats on tasks with many truncated examples, and on runs that predict a constant answer."""
    for task, of_task in grouped([run for run in runs if run.task], lambda run: run.task).items():
        shares = []
        for run in of_task:
            shares += [share for name, share in run.summary.get("truncated", {}).items() if name != "train"]
        if max(shares, default=0.0) >= MANY_CUT:
            yield f"On {task}, {max(shares):.0%} of the scored examples exceeded the context length and were truncated."
        if n_constant := sum(run.answers_constantly for run in of_task):
            yield f"On {task}, every example gets the same answer in {n_constant} of {plural(len(of_task), 'run')}."


def _tasks(runs: Iterable[Run]) -> str:
    """Names the runs' tasks, as in "cola and rte"; empty without runs."""
    return join(sorted({run.info["task"]["name"] for run in runs}))


def _subset_size(run: Run) -> str:
    """Describes how many items a zero-shot run was scored on and, for BLiMP, how many paradigms."""
    data = run.info["data"]
    paradigms = f", {data['paradigms']} of {data['of_paradigms']} paradigms" if "paradigms" in data else ""
    of = "items" if data["of"] is None else f"of {data['of']:,}"
    return f"{run.info['task']['name']} ({data['items']:,} {of}{paradigms})"


def _outputs_alone_matched(compared: Sequence[Cohort]) -> Iterator[str]:
    """Yields a caveat on activations for which scale matching, c f(kx), left the input scale k at 1.

    The caveat cannot say why k is 1: the run does not record the reason, and a report never executes a user's code.
    """
    labels = set()
    for cohort in compared:
        for variant in cohort.variants:
            scale = variant.first.recipe.model.activation.matched_scale
            if scale is not None and scale.input == 1:
                labels.add(without_scale(variant.label))
    if labels:
        yield (
            f"Scale matching rescaled only the outputs of {join(sorted(labels))}. Unless f(kx) is a multiple of f(x), "
            "as for ReLU, a scale-matched result may still depend on the scale of the function's input."
        )


def machine_caveats(compared: Iterable[Cohort]) -> Iterator[str]:
    """Yields a caveat on the hardware and software that differ between compared runs."""
    places: dict[tuple[str, ...], list[str]] = {}
    for cohort in compared:
        first, *others = map(_machine, cohort.runs)
        differing = tuple(name for name in first if any(other[name] != first[name] for other in others))
        if differing:
            places.setdefault(differing, []).append(" ".join(cohort.title))
    for differing, names in places.items():
        yield (
            f"The compared runs differ in {join(differing)}, so rounding differs and speeds are not comparable. "
            f"This applies to {join(names)}."
        )


def _machine(run: Run) -> dict[str, object]:
    """Returns the hardware and software that may differ within a cohort, keyed by the name that the caveat uses."""
    hardware, environment = run.info["hardware"], run.info["environment"]
    return {
        "processor": environment.get("processor"),
        "number of cores": environment.get("cores"),
        "GPU": environment.get("gpu"),
        "number of threads": hardware.get("threads"),
        "number of devices": hardware.get("devices"),
        "compilation": hardware["compiled"],
        "platform": environment.get("platform"),
        "version of Python": environment.get("python"),
        "version of actbench": environment.get("actbench"),
        "versions of libraries": environment.get("libraries"),
    }


def _unequal_dropout(compared: Sequence[Cohort]) -> Iterator[str]:
    """Yields a caveat if the compared runs used different masks for attention dropout."""

    def fused_splits(run: Run) -> int:
        """Returns processes × micro-batch splits if the fused kernel drew the dropout masks, and 0 otherwise."""
        hardware = run.info["hardware"]
        parts = hardware.get("devices", 1) * hardware.get("nodes", 1) * hardware.get("pieces", 1)
        return parts if hardware.get("fused_dropout") else 0

    with_dropout = [cohort for cohort in compared if cohort.runs[0].recipe.model.dropout]
    names = [" ".join(cohort.title) for cohort in with_dropout if len(set(map(fused_splits, cohort.runs))) > 1]
    if names:
        yield (
            f"{join(names)}: the runs used different attention dropout masks, because only some used the fused "
            "kernel, or because they differ in the number of GPUs or of micro-batch splits. This adds noise, but "
            "favours no activation."
        )


def _shared_learning_rates(models: Sequence[Cohort]) -> Iterator[str]:
    lrs: dict[str, set[float]] = {}
    for cohort in models:
        if len(cohort.variants) > 1:
            recipes = [variant.first.recipe for variant in cohort.variants]
            lrs.setdefault(recipes[0].name, set()).update(recipe.optimizer.lr for recipe in recipes)
    shared = {min(of_model) for of_model in lrs.values() if len(of_model) == 1}
    if shared:
        listed = join(f"{lr:g}" for lr in sorted(shared))
        yield (
            f"Every activation of a model was trained at the same learning rate ({listed}), "
            "so the verdicts hold for that learning rate. To tune it for each activation, use a study with a grid."
        )


def _unequal_searches(compared: Sequence[Cohort], baseline: Baseline) -> Iterator[str]:
    """Yields a caveat if a variant was tuned over more grid points than the baseline."""

    def points(variant: Variant | None) -> int:
        if variant is None:
            return 0
        return max((choice.points for choice in variant.choices.values()), default=0)

    uneven: dict[tuple[str, str], list[str]] = {}
    for cohort in compared:
        name = baseline_in(cohort, baseline)
        baseline_points = points(cohort.find_variant(name))
        for variant in cohort.variants:
            if 0 < baseline_points < points(variant):
                fewer = f"{name} was tuned over {plural(baseline_points, 'grid point')}"
                between = fewer, f"{variant.label} over {points(variant)}"
                uneven.setdefault(between, []).append(f"{cohort.task} of {cohort.name}")
    for (fewer, more), places in uneven.items():
        yield (
            f"On {join(dict.fromkeys(places))}, {fewer} and {more}. These verdicts therefore "
            "compare the activation together with its tuning budget. Settings were chosen on the selection set, not by "
            "the reported scores."
        )
