"""The caveats of a report: one sentence for each limitation that the runs' records reveal."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from actbench.analysis.baselines import Baseline, baseline_in
from actbench.analysis.cohorts import Cohort, Variant, grouped, seed_key
from actbench.analysis.comparisons import cohorts_by_result, result_of, sizes_differ
from actbench.analysis.labels import activation_label, without_attention, without_scale
from actbench.analysis.task_means import shared_draws
from actbench.config import Recipe
from actbench.report.numbers import fixed, join, plural, value_range
from actbench.store import Run
from actbench.store.schema import MANY_CUT
from actbench.training.compat import corrected_faults

# The papers' smallest models and shortest training runs exceed these.
PAPER_PARAMETERS, PAPER_TOKENS = 100e6, 1e9
INCOMPARABLE = "cannot be compared with published ones"


def caveats(
    runs: Sequence[Run], baseline: Baseline, chosen: Sequence[str] = (), tuning_runs: Sequence[Run] = ()
) -> list[str]:
    """Returns caveats on missing runs, small scale, stand-in data and unequal treatment.

    `chosen` are the grid-searched keys, and `tuning_runs` the runs of grids over recipe keys.
    """
    finished = [run for run in runs if run.status == "finished"]
    compared, _ = cohorts_by_result(runs, chosen)
    models = [cohort for cohort in compared if cohort.measure == "pretrain"]
    tuned = {run.recipe.name for run in tuning_runs if "optimizer.lr" in chosen}
    return [
        *_unfinished(runs),
        *_leaks(runs),
        *_outdated(finished),
        *_pretraining([run for run in finished if run.measure == "pretrain"]),
        *_task_data(finished),
        *draw_notes(compared),
        *_hollow_scores(finished),
        *_same_scores(compared),
        *_unmatched_sizes(models, baseline),
        *_outputs_alone_matched(compared),
        *_two_baselines(compared, baseline),
        *machine_caveats(compared),
        *_unequal_dropout(compared),
        *_shared_learning_rates([cohort for cohort in models if cohort.runs[0].recipe.name not in tuned]),
        *_untuned(models, tuning_runs),
        *_unequal_searches(compared, baseline),
    ]


def _two_baselines(compared: Sequence[Cohort], baseline: Baseline) -> Iterator[str]:
    for name, cohorts in grouped(compared, lambda cohort: baseline_in(cohort, baseline)).items():
        yield from _other_partners(cohorts, name)


def _other_partners(compared: Sequence[Cohort], baseline: str) -> Iterator[str]:
    labels = {variant.label for cohort in compared for variant in cohort.variants}
    for label in sorted(labels - {baseline}):
        if baseline in labels and without_scale(label) == baseline:
            yield f"The difference of any other activation at matched scale is to {label}. Costs are beside {baseline}."
    has_other_activations = len(set(map(without_attention, labels))) > 1
    for label in sorted(labels - {baseline}):
        if has_other_activations and baseline in labels and without_attention(label) == without_attention(baseline):
            yield f"Any other activation with the attention of {label} is compared with that, and not with {baseline}."


def _unfinished(runs: Sequence[Run]) -> Iterator[str]:
    statuses = Counter(run.status for run in runs if run.status != "finished")
    if statuses:
        how = join(f"{number} {status}" for status, number in sorted(statuses.items()))
        yield (
            f"{plural(statuses.total(), 'run')} not finished and left out of every number ({how}). Where an activation "
            "fails often, its finished runs are a biased sample."
        )


def _leaks(runs: Sequence[Run]) -> Iterator[str]:
    labels = Counter(activation_label(run.recipe.model) for run in runs if run.leaked)
    for label, number in labels.items():
        yield f"{label} gets no verdict: it let the model see later tokens in {plural(number, 'run')}."


def _outdated(runs: Sequence[Run]) -> Iterator[str]:
    faults = Counter(fault for run in runs for fault in corrected_faults(run))
    for fault, number in faults.items():
        yield f"An earlier version trained the model of {plural(number, 'run')} with {fault}: train it again."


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
            "At this scale the numbers are not the papers' results, whose models have a hundred million parameters and "
            "more and saw billions of tokens."
        )
    if any(map(_has_builtin_text, recipes)):
        yield "The built-in corpus stands in for real text: it is a small collection of software documentation."
    timed = {recipe.name for recipe in recipes if recipe.budget.minutes}
    if timed:
        yield (
            f"{join(sorted(timed))}: the budget is in minutes, so a slower activation, or a run on a busier machine, "
            "saw fewer tokens."
        )
    as_released = {run.recipe.name for run in runs if run.info["recipe"]["model"].get("ffn_in_std") == "as_released"}
    if as_released:
        yield (
            f"{join(sorted(as_released))}: the weights into the feed-forward blocks start as RAFT's code released "
            "them, smaller before a rational function. A pair there differs in more than the activation."
        )


def _has_builtin_text(recipe: Recipe) -> bool:
    parts = recipe.corpus.parts if recipe.corpus.source == "mixture" else [recipe.corpus]
    return any(part.source == "builtin" for part in parts)


def _task_data(runs: Sequence[Run]) -> Iterator[str]:
    """Yields caveats on task data that is a stand-in, a subset or truncated, and on selecting by the reported set."""
    tuned = [run for run in runs if run.measure == "finetune"]
    transfers = [run for run in runs if run.measure == "transfer"]
    zero_shot = [run for run in runs if run.measure == "zero-shot"]

    sizes = [run.summary["train_examples"] for run in tuned if run.info["finetune"].get("train_size")]
    if sizes:
        yield f"Fine-tuning used a subset of {value_range(sizes, fixed(0))} training examples per task."
    stand_ins = _tasks(run for run in tuned if run.info["task"]["stand_in"])
    if stand_ins:
        yield (
            f"The data of {stand_ins} is a stand-in: the scores show that fine-tuning runs, and do not compare with "
            "published ones. Chance is an accuracy of 50 % and a correlation of 0."
        )
    subsets = _tasks(run for run in tuned + transfers if run.info["data"].get("subset"))
    if subsets:
        yield f"The data of {subsets} is a subset of the published set: scores {INCOMPARABLE}."
    subset_sizes = {_subset_size(run) for run in zero_shot if run.info["data"]["subset"]}
    if subset_sizes:
        yield f"Zero-shot scores on a subset of the published items {INCOMPARABLE}: {join(sorted(subset_sizes))}."
    truncated = _tasks(run for run in zero_shot if run.summary.get("cut_items") or run.summary.get("cut_contexts"))
    if truncated:
        yield f"Some contexts of {truncated} are longer than the model's window, and were cut off at the left."
    official = _tasks(run for run in tuned if run.info["finetune"].get("protocol") == "official")
    if official:
        yield (
            f"The score on {official} is that of the best epoch on the development set itself (protocol official). "
            "That inflates the score of every activation, and of the noisiest one most."
        )


def draw_notes(compared: Iterable[Cohort]) -> list[str]:
    """A sentence for each number of examples whose draws the pairs share."""
    shared: dict[int, set[int]] = {}
    for cohort in compared:
        draws = shared_draws(map(seed_key, cohort.runs))
        if draws and isinstance(cohort.train_size, int):
            shared.setdefault(cohort.train_size, set()).update(draws)
    return [
        f"The pairs share {plural(len(draws), 'draw')} of {size:,} examples, so an interval holds only for those "
        "examples. In a study's follow-up, draws: per_pair gives each pair its own."
        for size, draws in sorted(shared.items())
    ]


def _hollow_scores(runs: Sequence[Run]) -> Iterator[str]:
    """Yields caveats on scores of texts that the model has not read to their end, and on those of constant answers."""
    for task, of_task in grouped([run for run in runs if run.task], lambda run: run.task).items():
        shares = []
        for run in of_task:
            shares += [share for name, share in run.summary.get("truncated", {}).items() if name != "train"]
        if max(shares, default=0.0) >= MANY_CUT:
            yield f"On {task}, {max(shares):.0%} of the scored examples are longer than a model reads, and were cut."
        n_constant = sum(run.answers_constantly for run in of_task)
        if n_constant:
            yield (
                f"On {task}, every example gets the same answer in {n_constant} of {plural(len(of_task), 'run')}. "
                "Such a score is that of a constant, and says nothing about the activation."
            )


def _tasks(runs: Iterable[Run]) -> str:
    """Names the runs' tasks, as in "cola and rte"; empty without runs."""
    return join(sorted({run.info["task"]["name"] for run in runs}))


def _subset_size(run: Run) -> str:
    """How much of a task's items, and of BLiMP's paradigms, a zero-shot run is scored on."""
    data = run.info["data"]
    paradigms = f", {data['paradigms']} of {data['of_paradigms']} paradigms" if "paradigms" in data else ""
    of = "items" if data["of"] is None else f"of {data['of']:,}"
    return f"{run.info['task']['name']} ({data['items']:,} {of}{paradigms})"


def _same_scores(compared: Sequence[Cohort]) -> Iterator[str]:
    """Infers a constant answer from equal scores, for runs that have not recorded whether they give one."""
    scores: dict[str, list[float]] = {}
    for cohort in compared:
        has_record = all("constant_answer" in run.summary for run in cohort.runs)
        if cohort.measure == "finetune" and not has_record:
            scores.setdefault(str(cohort.task), []).extend(map(result_of, cohort.runs))
    constant = [f"on {task}" for task, values in scores.items() if len(values) > 2 and len(set(values)) == 1]
    if constant:
        yield (
            f"All runs have the same score {join(constant)}: they predict (nearly) the same label for every example. "
            "Models that have learnt more may differ there."
        )


def _unmatched_sizes(models: Sequence[Cohort], baseline: Baseline) -> Iterator[str]:
    for cohort in models:
        partner = cohort.find_variant(baseline_in(cohort, baseline))
        if partner is None:
            continue
        uneven = []
        for variant in cohort.variants:
            ratio = variant.parameters / partner.parameters
            if sizes_differ(ratio):
                uneven.append(f"{variant.label} {fixed(1, '+')(100 * (ratio - 1))} %")
        if uneven:
            yield (
                f"{cohort.name}: sizes are not matched. Parameters relative to {baseline_in(cohort, baseline)}: "
                f"{join(uneven)}. Differences may be due to size."
            )


def _outputs_alone_matched(compared: Sequence[Cohort]) -> Iterator[str]:
    """A run records its constants, but not why k is 1, and a report does not run a user's code to find out."""
    labels = set()
    for cohort in compared:
        for variant in cohort.variants:
            scale = variant.first.recipe.model.activation.matched_scale
            if scale is not None and scale.input == 1:
                labels.add(without_scale(variant.label))
    if labels:
        yield (
            f"Matching rescaled only the outputs of {join(sorted(labels))}. Unless f(kx) is a multiple of f(x), as for "
            "ReLU, a result at matched scale may still depend on how the function's input was scaled."
        )


def machine_caveats(compared: Iterable[Cohort]) -> Iterator[str]:
    """Names the hardware and software that differ between runs that are compared."""
    places: dict[tuple[str, ...], list[str]] = {}
    for cohort in compared:
        first, *others = map(_machine, cohort.runs)
        differing = tuple(name for name in first if any(other[name] != first[name] for other in others))
        if differing:
            places.setdefault(differing, []).append(" ".join(cohort.title))
    for differing, names in places.items():
        yield (
            f"Runs that are compared differ in {join(differing)}: rounding differs, and speeds are not comparable. "
            f"This applies to {join(names)}."
        )


def _machine(run: Run) -> dict[str, object]:
    """The hardware and software that may differ within a cohort, by their names in a sentence."""
    hardware, environment = run.info["hardware"], run.info["environment"]
    return {
        "processor": environment.get("processor"),
        "number of cores": environment.get("cores"),
        "GPU": environment.get("gpu"),
        "number of threads": hardware.get("threads"),
        "number of devices": hardware.get("devices"),
        "compiling": hardware["compiled"],
        "platform": environment.get("platform"),
        "version of Python": environment.get("python"),
        "version of actbench": environment.get("actbench"),
        "versions of libraries": environment.get("libraries"),
    }


def _unequal_dropout(compared: Sequence[Cohort]) -> Iterator[str]:
    """Yields a caveat where the runs' attention weights were dropped by different masks."""

    def drawn_by(run: Run) -> int:
        """The number of processes and pieces whose fused kernels drew the masks; 0 if they were hashed."""
        hardware = run.info["hardware"]
        parts = hardware.get("devices", 1) * hardware.get("nodes", 1) * hardware.get("pieces", 1)
        return parts if hardware.get("fused_dropout") else 0

    with_dropout = [cohort for cohort in compared if cohort.runs[0].recipe.model.dropout]
    for cohort in with_dropout:
        attentions = {run.recipe.model.attention for run in cohort.runs}
        if attentions > {"softmax"} and cohort.runs[0].recipe.model.has_feed_forward:
            yield f"{' '.join(cohort.title)}: only softmax has dropout on its attention weights; the kernels have none."
    names = [" ".join(cohort.title) for cohort in with_dropout if len(set(map(drawn_by, cohort.runs))) > 1]
    if names:
        yield (
            f"{join(names)}: the runs do not share attention's dropout masks, because only some used the fused kernel "
            "or their numbers of GPUs or of pieces differ. That adds noise, but favours no activation."
        )


def _shared_learning_rates(models: Sequence[Cohort]) -> Iterator[str]:
    rates: dict[str, set[float]] = {}
    for cohort in models:
        if len(cohort.variants) > 1:
            recipes = [variant.first.recipe for variant in cohort.variants]
            rates.setdefault(recipes[0].name, set()).update(recipe.optimizer.lr for recipe in recipes)
    shared = {min(of_model) for of_model in rates.values() if len(of_model) == 1}
    if shared:
        listed = join(f"{rate:g}" for rate in sorted(shared))
        yield (
            f"Every activation of a model was trained at the same learning rate ({listed}). "
            "If that was chosen for one of them, the others are at a disadvantage that more seeds cannot reveal."
        )


def _untuned(models: Sequence[Cohort], tuning_runs: Sequence[Run]) -> Iterator[str]:
    """Yields a caveat where a grid search tuned the recipe for some of a model's activations only."""
    points = Counter((run.recipe.name, activation_label(run.recipe.model)) for run in tuning_runs)
    for cohort in models:
        recipes = {variant.label: variant.first.recipe for variant in cohort.variants}
        untuned = [name for name, recipe in recipes.items() if points[recipe.name, activation_label(recipe.model)] < 2]
        if 0 < len(untuned) < len(recipes):
            yield (
                f"{cohort.name}: a grid tuned the other activations, but not {join(untuned)}. A difference there may "
                "be due to settings, such as the learning rate."
            )


def _unequal_searches(compared: Sequence[Cohort], baseline: Baseline) -> Iterator[str]:
    """Yields a caveat where a variant's settings were chosen among more points than the baseline's."""

    def points(variant: Variant | None) -> int:
        if variant is None:
            return 0
        return max((choice.points for choice in variant.choices.values()), default=0)

    uneven: dict[tuple[str, str], list[str]] = {}
    for cohort in compared:
        baseline_points = points(cohort.find_variant(baseline_in(cohort, baseline)))
        for variant in cohort.variants:
            if 0 < baseline_points < points(variant):
                between = plural(baseline_points, "point"), f"{variant.label} among {points(variant)}"
                uneven.setdefault(between, []).append(f"{cohort.task} of {cohort.name}")
    for (fewer, more), places in uneven.items():
        yield (
            f"The selection set chose the settings of {baseline} among {fewer} of a grid, and those of {more}, on "
            f"{join(dict.fromkeys(places))}. A larger search finds better points by chance alone, so part of the "
            "difference may be due to the search."
        )
