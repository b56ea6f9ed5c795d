"""Computes docs/results/tests.csv, which has a row for each of our experiments, from the published runs.

An experiment compares two activations in one model and on one metric, with runs paired by seed. No row is corrected
for multiple comparisons. pooled.py combines the rows into a verdict for each claim.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from itertools import chain

import hypotheses
import numpy as np
import pandas as pd
import raft_task_tables
from scipy import stats
from sources import BERT, BOOKS, MIXED_TEXT, SOURCES, Setup, Source, setup_of
from study_tables import RESULTS, Pair, Scores, comparison_by_seed, comparison_on_tasks, read_rows, results_of

from actbench.analysis.estimates import Estimate
from actbench.analysis.grids import GRID_SEED, shared_draws
from actbench.analysis.labels import usual_partner
from actbench.analysis.layer_shapes import layer_effect
from actbench.analysis.quantities import METRICS, Quantity
from actbench.analysis.reasons import detects
from actbench.analysis.rows import Comparison
from actbench.report.quantities import WORDINGS

FILE = RESULTS.parent / "tests.csv"
LOSS, SHAPES = "validation loss", "share of the shapes' variance between layers"
ON_SENSITIVE_TASKS = "score on the tasks that count"  # as tests.csv names the tasks that are sensitive to pre-training
LONG_TOKENS, LONG_STEPS = 15, 1900  # the minimum tokens per parameter and steps of a long experiment
TUTORIALS_MODEL = "the tutorial's LLaMA"
AT_GELUS_LR = " (gelu's rate)"
STALLS = "a BERT without local-attention init may stall on a loss plateau"
ONE_PAIR = "only one pair of runs"
ONE_CHECKPOINT = "pairs of fine-tuning runs from one checkpoint"
OTHER_PRECISION = "not properly paired: RAF ran in bf16, and GELU in fp32"
# Each activation is compared with its study's baseline. These pairs are also compared wherever a model has both.
USUAL_PAIRS = [
    *((name, "gelu") for name in ("raf", "poly_norm", "poly_relu", "swiglu")),
    *((name, "swiglu") for name in ("raf", "poly_norm", "poly_relu")),
    ("poly_norm", "raf"),
    ("x_gelu", "gelu"),  # the README's example
]
MEASURED: tuple[Quantity, ...] = (
    *("score", "loss", "bits_per_byte"),
    *("rank_up", "rank_down", "similarity", "units_needed", "largest_input"),
)


@dataclass(frozen=True)
class PairedExperiment:
    """A comparison of `activation` with the baseline `against`. `estimate` is the activation minus the baseline.

    A `remark` excludes the experiment from pooling, and gives the reason. `by_seed` has each pair's difference in
    validation loss, so that experiments with the same seeds can be merged.
    """

    activation: str
    against: str
    measure: str
    estimate: Estimate
    pairs: int
    source: str
    model: str
    setup: Setup | None = None
    text: str = ""
    runs: tuple[str, ...] = ()
    remark: str = ""
    fails_control: bool = False
    p_value: float | None = None  # set if the p-value does not come from the estimate's t-test
    by_seed: Mapping[int, float] = field(default_factory=dict)

    @property
    def is_long(self) -> bool:
        return self.trains_at_least(LONG_TOKENS, LONG_STEPS)

    def trains_at_least(self, tokens_per_parameter: float, steps: int) -> bool:
        """Whether the runs reach both minimums. False if the set-up is unknown."""
        if self.setup is None:
            return False
        return self.setup.tokens_a_parameter >= tokens_per_parameter and self.setup.steps >= steps


@cache
def all_experiments() -> list[PairedExperiment]:
    """Returns all experiments. An experiment whose runs are in two files is listed once."""
    experiments = [experiment for source in SOURCES for experiment in chain(_of_losses(source), _of_follow_ups(source))]
    unique = {(each.measure, each.runs, each.activation): each for each in reversed(experiments)}
    stated = chain(_stated_in_raft_tasks(), _stated_in_polycom_claims())
    others = chain(_of_shapes(), stated, _of_changes(experiments), _of_published_models(), _without_runs())
    return [*reversed(unique.values()), *others]


def as_csv() -> str:
    """Returns the content of tests.csv."""
    rows = []
    for experiment in all_experiments():
        row: dict[str, object] = {
            "activation": experiment.activation,
            "against": experiment.against,
            "measure": experiment.measure,
            "difference": experiment.estimate.mean,
            "standard_error": experiment.estimate.error,
            "pairs": experiment.pairs,
            "p": experiment.p_value or experiment.estimate.p_value,
            "long": experiment.is_long,
            "fails_control": experiment.fails_control,
            "not_pooled": experiment.remark,
            "source": experiment.source,
            "model": experiment.model,
        }
        row |= experiment.setup._asdict() if experiment.setup else {}
        rows.append(row | {"text": experiment.text, "runs": " ".join(experiment.runs)})
    return str(pd.DataFrame(rows).convert_dtypes().to_csv(index=False, float_format="%.4g", lineterminator="\n"))


def _estimate(comparison: Comparison) -> Estimate:
    assert comparison.estimate is not None, "every published experiment has a pair of runs"
    return comparison.estimate


def _pairs(source: Source, model: str, labels: Iterable[str]) -> list[Pair]:
    """Returns the pairs to compare: USUAL_PAIRS, each activation with its baseline, and the study's `comparisons`."""
    present, study = sorted(set(labels)), source.files[0]
    baseline = study.get("baselines", {}).get(model, study.get("baseline", "gelu"))
    pairs = [pair for pair in USUAL_PAIRS if set(pair) <= set(present)]
    if baseline in present:
        pairs += [(label, usual_partner(label, baseline, present)) for label in present if label != baseline]
    pairs += [(pair["activation"], pair["against"]) for file in source.files for pair in file.get("comparisons", ())]
    unique: dict[frozenset[str], Pair] = {}
    for pair in pairs:
        if set(pair) <= set(present):
            unique.setdefault(frozenset(pair), pair)
    return list(unique.values())


def _experiment(
    source: Source, model: str, pair: Pair, measure: str, difference: Comparison, rows: pd.DataFrame
) -> PairedExperiment:
    setup = source.setup(model)
    remark = source.remark or (STALLS if (setup.kind, setup.start) == (BERT, "plain") else "")
    if difference.pairs < 2:
        remark = ONE_PAIR
    runs = tuple(sorted(rows[rows["activation"].isin(pair)]["run"]))
    return PairedExperiment(
        *pair, measure, _estimate(difference), difference.pairs, source.name, model, setup, source.text, runs, remark
    )


def _of_losses(source: Source) -> Iterator[PairedExperiment]:
    runs = pd.concat(read_rows(f"{name}-runs") for name in (source.name, *source.more)).drop_duplicates("run")
    runs = runs[runs["seed"] != GRID_SEED]
    if not source.remark:  # a RAF in the pooler, as in RAFT, has no effect on pre-training
        runs["activation"] = runs["activation"].map(lambda label: re.sub(r"^raf \(pooler .*", "raf", label))
    for model, rows in runs.groupby("model"):
        if model.endswith(AT_GELUS_LR):  # only gated activations were rerun; pair them with the original runs
            first = runs[runs["model"] == model.removesuffix(AT_GELUS_LR)]
            rows = pd.concat([rows, first[~first["activation"].isin(rows["activation"])]])
        losses = rows.pivot(index="seed", columns="activation", values="validation_loss")
        for pair in _pairs(source, model, losses.columns):
            comparison = comparison_by_seed(*(dict(losses[label].dropna()) for label in pair))
            paired_rows = rows[rows["seed"].isin(list(comparison.by_seed))]
            experiment = _experiment(source, model, pair, LOSS, comparison, paired_rows)
            yield replace(experiment, by_seed=comparison.by_seed)


def _of_follow_ups(source: Source) -> Iterator[PairedExperiment]:
    """Yields the experiments on downstream jobs: one for each metric of each task or corpus, and for their means."""
    file = {"raft-local": "raft-local-finetuning-runs"}.get(source.name, f"{source.name}-follow-ups")
    if not (RESULTS / f"{file}.csv").exists():
        return
    follow_ups = read_rows(file)
    if "tune" in follow_ups:
        follow_ups.loc[follow_ups["tune"] == "fixed-activation", "activation"] += " (tune=fixed-activation)"
    follow_ups["examples"] = follow_ups.get("train_size", "")
    for quantity in filter(follow_ups.columns.__contains__, MEASURED):
        for examples, rows in follow_ups.dropna(subset=quantity).groupby("examples"):
            for model in rows["model"].unique():
                yield from _of_measure(source, model, quantity, examples, rows)


def _of_measure(
    source: Source, model: str, quantity: Quantity, examples: str, all_rows: pd.DataFrame
) -> Iterator[PairedExperiment]:
    rows, study = all_rows[all_rows["model"] == model], source.files[0]
    results = {label: results_of(of_label, quantity) for label, of_label in rows.groupby("activation")}
    of_control = all_rows[all_rows["model"] == study.get("controls", {}).get(model)]
    for subject, tasks in _subjects(sorted(set(rows["task"])), quantity).items():
        measure = subject + (f", with {examples} examples" if examples else "")
        fails_control = False
        if not of_control.empty:
            shorter = comparison_on_tasks(
                results_of(of_control, quantity), results[study["baseline"]], tasks, METRICS[quantity]
            )
            fails_control = not detects(shorter)
        for pair in _pairs(source, model, results):
            treatment, baseline = (results[label] for label in pair)
            if set(tasks) <= treatment.keys() & baseline.keys():
                difference = _difference(treatment, baseline, tasks, has_subsets=examples not in ("", "all"))
                experiment = _experiment(source, model, pair, measure, difference, rows[rows["task"].isin(tasks)])
                yield replace(experiment, fails_control=fails_control)


def _subjects(tasks: Sequence[str], quantity: Quantity) -> dict[str, list[str]]:
    """Maps each value of the column `measure` to the tasks that it averages."""
    noun = WORDINGS[quantity].noun
    if quantity not in ("score", "loss", "bits_per_byte"):
        return {noun: list(tasks)}
    tasks = [task for task in tasks if task != "rank"]  # an analysis, not a task; ranks are compared separately
    subjects = {f"{noun} on {task}": [task] for task in tasks}
    averaged = [task for task in tasks if task != "squad"]
    if len(averaged) > 2:
        subjects[f"mean {noun} on {len(averaged)} {'texts' if quantity == 'loss' else 'tasks'}"] = averaged
    return subjects


def _difference(treatment: Scores, baseline: Scores, tasks: Sequence[str], *, has_subsets: bool) -> Comparison:
    """Returns the paired difference, with the pre-training seeds as the independent units.

    If all pairs share a few random subsets of the training examples, and the subsets give the larger standard error,
    the subsets are the units instead.
    """
    over_seeds = comparison_on_tasks(treatment, baseline, tasks)
    if not has_subsets or len(shared_draws(baseline[tasks[0]])) < 2:
        return over_seeds

    def by_subset(results: Scores) -> Scores:
        return {task: {seeds[::-1]: score for seeds, score in results[task].items()} for task in tasks}

    over_subsets = comparison_on_tasks(by_subset(treatment), by_subset(baseline), tasks)
    return max(over_seeds, over_subsets, key=lambda difference: _estimate(difference).error or 0.0)


def _source(name: str) -> Source:
    return next(source for source in SOURCES if source.name == name)


def _of_shapes() -> Iterator[PairedExperiment]:
    """Yields the permutation tests of whether the learned functions differ between layers."""
    for source in SOURCES:
        if (RESULTS / f"{source.name}-curves.csv").exists():
            curves = read_rows(f"{source.name}-curves").query("slot != 'pooler' and pretraining_seed != @GRID_SEED")
            for (model, name), rows in curves.groupby(["model", "activation"]):
                effect = layer_effect(_as_array(rows))
                where = source.name, model, source.setup(model), source.text, tuple(rows["run"].unique())
                yield PairedExperiment(
                    name, "", SHAPES, Estimate(effect.share), effect.seeds, *where, p_value=effect.p_value
                )


def _as_array(curves: pd.DataFrame) -> np.ndarray:
    """Returns the learned functions of a model as an array (S, L, P): S seeds, L layers, P points."""
    values = curves.sort_values(["pretraining_seed", "slot"]).loc[:, "-3.0":].to_numpy()
    return values.reshape(curves["pretraining_seed"].nunique(), curves["slot"].nunique(), -1)


def _stated_in_raft_tasks() -> Iterator[PairedExperiment]:
    """Yields the pre-registered comparisons of raft-tasks, which average the tasks sensitive to pre-training."""
    source, model = _source("raft-tasks"), raft_task_tables.MODEL
    rows = read_rows("raft-tasks-follow-ups").query("model == @model and tune == 'full'")
    for setting in (raft_task_tables.FEW.sensitive_tasks, raft_task_tables.ALL.sensitive_tasks):
        of_setting = rows[rows["task"].isin(setting.tasks) & (rows["train_size"] == setting.train_size)]
        measure = f"mean {ON_SENSITIVE_TASKS}, with {setting.train_size} examples"
        yield _experiment(source, model, ("raf", "gelu"), measure, setting.difference(raft_task_tables.RAF), of_setting)


def _stated_in_polycom_claims() -> Iterator[PairedExperiment]:
    """Yields the three hypotheses that the study polycom-claims pre-registered in addition to its claims."""
    source, model = _source(hypotheses.STUDY), hypotheses.MODEL
    fits = hypotheses.approximation()
    yield PairedExperiment(
        "poly_relu", "relu", hypotheses.APPROXIMATION, _estimate(fits), fits.pairs, source.name, "one hidden layer"
    )
    pair, ranks = ("poly_norm", "swiglu"), read_rows(f"{source.name}-follow-ups").query("task == 'rank'")
    yield _experiment(source, model, pair, hypotheses.RELATIVE_RANK, hypotheses.relative_rank(), ranks)
    runs = read_rows(f"{source.name}-runs")
    ratio = hypotheses.PREREGISTERED.token_equivalent.ratio
    assert ratio is not None
    ids = tuple(runs[runs["activation"].isin(pair)]["run"])
    measure, n_seeds = "ratio of the tokens for an equal loss", runs["seed"].nunique()
    yield PairedExperiment(
        *pair, measure, Estimate(ratio), n_seeds, source.name, model, source.setup(model), source.text, ids
    )


def _of_changes(experiments: Sequence[PairedExperiment]) -> Iterator[PairedExperiment]:
    """Yields the change in each activation's difference from GELU between two set-ups that share their seeds."""
    to_gelu = {
        (experiment.source, experiment.model, experiment.activation): experiment
        for experiment in experiments
        if experiment.by_seed and experiment.against == "gelu"
    }
    long_runs_of_try = "transfer-lasting", "gpt-lasting"
    for earlier, later in (
        (("findings", "bert-first-look"), ("findings", "bert-findings")),
        (("findings-built-in", "bert-first-look"), ("findings-built-in", "bert-findings")),
        (("raft-length", "bert-femto-local"), ("raft-length", "bert-femto-long")),
        (("raft-narrow", "bert-narrow"), ("raft-narrow", "bert-narrow-long")),
        (long_runs_of_try, ("length-doubled", "gpt-doubled")),
        (long_runs_of_try, ("ladder-lasting", "ladder-430k")),
        (long_runs_of_try, ("repeats", "gpt-repeating")),
    ):
        for (*where, name), experiment in to_gelu.items():
            if tuple(where) == later and (first := to_gelu.get((*earlier, name))):
                change = comparison_by_seed(experiment.by_seed, first.by_seed)
                measure = f"change of the {LOSS} from {first.model}"
                runs = first.runs + experiment.runs
                yield replace(experiment, measure=measure, estimate=_estimate(change), runs=runs, by_seed={})


def _of_published_models() -> Iterator[PairedExperiment]:
    """Yields the experiments in which a RAF is swapped into a published BERT.

    The pairs are fine-tuning runs from one checkpoint, so each result holds for that checkpoint only.
    """
    settings = {"activation_lr": "lr", "tune": "tune"}
    for name in ("raft", "raft-whitened", "raft-clipping"):
        rows = read_rows(f"{name}-runs")
        rows["model"] = rows["run"].str.extract(r"^(.*?bert-base-uncased)", expand=False)
        rows["task"] = rows.get("task", "stsb")
        rows["score"] *= 100
        rows["clip_norm"] = rows["clip_norm"].fillna(0) if "clip_norm" in rows else 0
        for (model, task, clip_norm), of_task in rows.groupby(["model", "task", "clip_norm"]):
            gelu, raf = (of_task[of_task["activation"] == activation] for activation in ("gelu", "raf"))
            keys = [key for key in settings if key in raf]
            for values, runs in raf.groupby(keys, dropna=False):
                given = [f"{settings[key]}={value}" for key, value in zip(keys, values, strict=True) if pd.notna(value)]
                label = f"raf ({', '.join([*given, *['clipped'] * bool(clip_norm)])})"
                scores = (dict(zip(side["seed"], side["score"], strict=True)) for side in (runs, gelu))
                difference = comparison_by_seed(*scores)
                remark = OTHER_PRECISION if (task, values[0]) == ("sst2", 2e-4) else ONE_CHECKPOINT
                experiment = PairedExperiment(
                    label, "gelu", f"score on {task}", _estimate(difference), difference.pairs, name, model
                )
                yield replace(experiment, runs=(*runs["run"], *gelu["run"]), remark=remark)


def _without_runs() -> Iterator[PairedExperiment]:
    """Yields the experiments without the usual rows: only their results were kept, or another trainer ran them."""
    for row in read_rows("without-runs").fillna({"changes": ""}).itertuples():
        error = None if pd.isna(row.half_width) else row.half_width / stats.t.ppf(0.975, row.pairs - 1)
        estimate, setup = Estimate(row.difference, error, row.pairs - 1), setup_of(row.recipe, *row.changes.split())
        experiment = PairedExperiment(
            row.activation, row.against, row.measure, estimate, row.pairs, row.study, row.recipe
        )
        yield replace(experiment, setup=setup, text=MIXED_TEXT)
    losses = read_rows("raft-text-losses").query("stated")
    stalled = comparison_by_seed(dict(losses["raf"]), dict(losses["gelu"]))
    experiment = PairedExperiment("raf", "gelu", LOSS, _estimate(stalled), stalled.pairs, "raft-text", "raft-bert-mini")
    yield replace(experiment, setup=setup_of("raft/mini/pretrain-bert-gelu"), text=MIXED_TEXT, remark=STALLS)
    losses = read_rows("trainer-runs").pivot(index="seed", columns="activation", values="validation_loss")
    for name in losses.columns.drop("gelu"):
        difference = comparison_by_seed(dict(losses[name]), dict(losses["gelu"]))
        experiment = PairedExperiment(
            name, "gelu", f"{LOSS} per byte", _estimate(difference), difference.pairs, "trainer", TUTORIALS_MODEL
        )
        yield replace(experiment, text=BOOKS, remark="another trainer")
