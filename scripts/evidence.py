"""Every test that we have made, as one row each: docs/results/tests.csv. It is computed from the rows of the runs.

A test is one activation against another, in one model and in one measure, paired by seed. No row is corrected for the
others: pooled.py draws the verdicts from all of them together.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from itertools import chain

import hypotheses
import pandas as pd
import raft_tables
import raft_task_tables
from scipy import stats
from sources import BERT, BOOKS, MIXED_TEXT, SOURCES, Setup, Source, setup_of
from study_tables import RESULTS, Pair, finding_by_seed, finding_on_tasks, read_rows, results_of

from actbench.analysis.controls import ControlTest
from actbench.analysis.estimates import Estimate
from actbench.analysis.grids import GRID_SEED
from actbench.analysis.labels import usual_partner
from actbench.analysis.layer_shapes import layer_effect
from actbench.analysis.quantities import Quantity
from actbench.analysis.statistics import Difference
from actbench.analysis.task_means import Results, shared_draws
from actbench.report.quantities import WORDINGS

FILE = RESULTS.parent / "tests.csv"
LOSS, SHAPES = "validation loss", "share of the shapes' variance between layers"
ON_TASKS_THAT_COUNT = "score on the tasks that count"
LONG_TOKENS, LONG_STEPS = 15, 1900  # a long test has at least so many tokens a parameter, and so many steps
TUTORIALS_MODEL = "the tutorial's LLaMA"
AT_GELUS_RATE = " (gelu's rate)"
STALLS = "a BERT without a local start may stall"
OTHER_PRECISION = "no true pairs: RAF's runs had bf16, and GELU's fp32"
# These are tested wherever a model has both, besides each activation against its study's baseline.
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
class Test:
    """`estimate` is the activation minus its rival. A `remark` says why the test is not pooled.

    `by_seed` has each pair's difference of validation losses, so that tests which share their seeds can be merged.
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
    p_value: float | None = None  # where it is not that of the estimate
    by_seed: Mapping[int, float] = field(default_factory=dict)

    @property
    def is_long(self) -> bool:
        return self.trains_at_least(LONG_TOKENS, LONG_STEPS)

    def trains_at_least(self, tokens_a_parameter: float, steps: int) -> bool:
        """False where the set-up is not known."""
        if self.setup is None:
            return False
        return self.setup.tokens_a_parameter >= tokens_a_parameter and self.setup.steps >= steps


@cache
def all_tests() -> list[Test]:
    """A test whose runs stand in two files counts once."""
    tests = [test for source in SOURCES for test in chain(_of_losses(source), _of_follow_ups(source))]
    unique = {(test.measure, test.runs, test.activation): test for test in reversed(tests)}
    stated = chain(_stated_in_raft_tasks(), _stated_in_polycom_claims())
    others = chain(_of_shapes(), stated, _of_changes(tests), _of_published_models(), _without_runs())
    return [*reversed(unique.values()), *others]


def as_csv() -> str:
    """The tidy table."""
    rows = []
    for test in all_tests():
        row: dict[str, object] = {"activation": test.activation, "against": test.against, "measure": test.measure}
        row |= {"difference": test.estimate.mean, "standard_error": test.estimate.error, "pairs": test.pairs}
        row |= {"p": test.p_value or test.estimate.p_value, "long": test.is_long, "fails_control": test.fails_control}
        row |= {"not_pooled": test.remark, "source": test.source, "model": test.model}
        row |= test.setup._asdict() if test.setup else {}
        rows.append(row | {"text": test.text, "runs": " ".join(test.runs)})
    return str(pd.DataFrame(rows).convert_dtypes().to_csv(index=False, float_format="%.4g", lineterminator="\n"))


def _pairs(source: Source, model: str, labels: Iterable[str]) -> list[Pair]:
    """Each activation with its study's baseline, the study's further comparisons, and the usual pairs."""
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


def _test(source: Source, model: str, pair: Pair, measure: str, difference: Difference, rows: pd.DataFrame) -> Test:
    setup = source.setup(model)
    remark = source.remark or (STALLS if (setup.kind, setup.start) == (BERT, "plain") else "")
    runs = tuple(sorted(rows[rows["activation"].isin(pair)]["run"]))
    return Test(
        *pair, measure, difference.estimate, difference.pairs, source.name, model, setup, source.text, runs, remark
    )


def _of_losses(source: Source) -> Iterator[Test]:
    runs = pd.concat(read_rows(f"{name}-runs") for name in (source.name, *source.more)).drop_duplicates("run")
    runs = runs[runs["seed"] != GRID_SEED]
    if not source.remark:  # RAFT has a RAF in the pooler too, which pre-training does not reach
        runs["activation"] = runs["activation"].map(lambda label: re.sub(r"^raf \(pooler .*", "raf", label))
    for model, rows in runs.groupby("model"):
        if model.endswith(AT_GELUS_RATE):  # only the gates ran again, so their partners are the model's other runs
            first = runs[runs["model"] == model.removesuffix(AT_GELUS_RATE)]
            rows = pd.concat([rows, first[~first["activation"].isin(rows["activation"])]])
        losses = rows.pivot(index="seed", columns="activation", values="validation_loss")
        for pair in _pairs(source, model, losses.columns):
            finding = finding_by_seed(*(dict(losses[label].dropna()) for label in pair))
            paired_rows = rows[rows["seed"].isin(list(finding.by_seed))]
            yield replace(_test(source, model, pair, LOSS, finding.difference, paired_rows), by_seed=finding.by_seed)


def _of_follow_ups(source: Source) -> Iterator[Test]:
    """A test for each measure of each task or text, and for their means."""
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
) -> Iterator[Test]:
    rows, study = all_rows[all_rows["model"] == model], source.files[0]
    results = {label: results_of(of_label, quantity) for label, of_label in rows.groupby("activation")}
    of_control = all_rows[all_rows["model"] == study.get("controls", {}).get(model)]
    for subject, tasks in _subjects(sorted(set(rows["task"])), quantity).items():
        measure = subject + (f", with {examples} examples" if examples else "")
        fails_control = False
        if not of_control.empty:
            shorter = finding_on_tasks(results_of(of_control, quantity), results[study["baseline"]], tasks).difference
            fails_control = not ControlTest("", quantity, shorter).is_passed
        for pair in _pairs(source, model, results):
            treatment, rival = (results[label] for label in pair)
            if set(tasks) <= treatment.keys() & rival.keys():
                difference = _difference(treatment, rival, tasks, has_draws=examples not in ("", "all"))
                test = _test(source, model, pair, measure, difference, rows[rows["task"].isin(tasks)])
                yield replace(test, fails_control=fails_control)


def _subjects(tasks: Sequence[str], quantity: Quantity) -> dict[str, list[str]]:
    """The tasks behind each measure's name."""
    noun = WORDINGS[quantity].noun
    if quantity not in ("score", "loss", "bits_per_byte"):
        return {noun: list(tasks)}
    tasks = [task for task in tasks if task != "rank"]  # its "score" is no task's, and the ranks have their own tests
    subjects = {f"{noun} on {task}": [task] for task in tasks}
    averaged = [task for task in tasks if task != "squad"]
    if len(averaged) > 2:
        subjects[f"mean {noun} on {len(averaged)} {'texts' if quantity == 'loss' else 'tasks'}"] = averaged
    return subjects


def _difference(treatment: Results, rival: Results, tasks: Sequence[str], *, has_draws: bool) -> Difference:
    """Where all pairs share a few draws of the examples, those draws are the independent units if they vary more."""
    over_seeds = finding_on_tasks(treatment, rival, tasks).difference
    if not has_draws or len(shared_draws(rival[tasks[0]])) < 2:
        return over_seeds

    def by_draw(results: Results) -> Results:
        return {task: {seeds[::-1]: score for seeds, score in results[task].items()} for task in tasks}

    over_draws = finding_on_tasks(by_draw(treatment), by_draw(rival), tasks).difference
    return max(over_seeds, over_draws, key=lambda difference: difference.estimate.error or 0.0)


def _source(name: str) -> Source:
    return next(source for source in SOURCES if source.name == name)


def _of_shapes() -> Iterator[Test]:
    """Whether the functions that the layers have learned differ."""
    for source in SOURCES:
        if (RESULTS / f"{source.name}-curves.csv").exists():
            curves = read_rows(f"{source.name}-curves").query("slot != 'pooler' and pretraining_seed != @GRID_SEED")
            for (model, name), rows in curves.groupby(["model", "activation"]):
                effect = layer_effect(raft_tables.as_array(rows))
                where = source.name, model, source.setup(model), source.text, tuple(rows["run"].unique())
                yield Test(name, "", SHAPES, Estimate(effect.share), effect.seeds, *where, p_value=effect.p_value)


def _stated_in_raft_tasks() -> Iterator[Test]:
    """That study stated its claims on the tasks on which pre-training shows."""
    source, model = _source("raft-tasks"), raft_task_tables.MODEL
    rows = read_rows("raft-tasks-follow-ups").query("model == @model and tune == 'full'")
    for setting in (raft_task_tables.FEW.that_counts, raft_task_tables.ALL.that_counts):
        of_setting = rows[rows["task"].isin(setting.tasks) & (rows["train_size"] == setting.train_size)]
        measure = f"mean {ON_TASKS_THAT_COUNT}, with {setting.train_size} examples"
        yield _test(source, model, ("raf", "gelu"), measure, setting.difference(raft_task_tables.RAF), of_setting)


def _stated_in_polycom_claims() -> Iterator[Test]:
    """That study stated three hypotheses beside its claims."""
    source, model = _source(hypotheses.STUDY), hypotheses.MODEL
    fits = hypotheses.approximation().difference
    yield Test(
        "poly_relu", "relu", hypotheses.APPROXIMATION, fits.estimate, fits.pairs, source.name, "one hidden layer"
    )
    pair, ranks = ("poly_norm", "swiglu"), read_rows(f"{source.name}-follow-ups").query("task == 'rank'")
    yield _test(source, model, pair, hypotheses.RELATIVE_RANK, hypotheses.relative_rank().difference, ranks)
    runs = read_rows(f"{source.name}-runs")
    ratio = hypotheses.AS_STATED.worth.ratio
    assert ratio is not None
    ids = tuple(runs[runs["activation"].isin(pair)]["run"])
    measure, n_seeds = "ratio of the tokens for an equal loss", runs["seed"].nunique()
    yield Test(*pair, measure, Estimate(ratio), n_seeds, source.name, model, source.setup(model), source.text, ids)


def _of_changes(tests: Sequence[Test]) -> Iterator[Test]:
    """How each difference to GELU changes from one model to another with the same seeds."""
    to_gelu = {
        (test.source, test.model, test.activation): test for test in tests if test.by_seed and test.against == "gelu"
    }
    lasting = "transfer-lasting", "gpt-lasting"
    for earlier, later in (
        (("findings", "bert-first-look"), ("findings", "bert-findings")),
        (("raft-length", "bert-femto-local"), ("raft-length", "bert-femto-long")),
        (("raft-narrow", "bert-narrow"), ("raft-narrow", "bert-narrow-long")),
        (lasting, ("length-doubled", "gpt-doubled")),
        (lasting, ("ladder-lasting", "ladder-430k")),
        (lasting, ("repeats", "gpt-repeating")),
    ):
        for (*where, name), test in to_gelu.items():
            if tuple(where) == later and (first := to_gelu.get((*earlier, name))):
                change = finding_by_seed(test.by_seed, first.by_seed).difference
                measure = f"change of the {LOSS} from {first.model}"
                yield replace(test, measure=measure, estimate=change.estimate, runs=first.runs + test.runs, by_seed={})


def _of_published_models() -> Iterator[Test]:
    """A RAF that is swapped into a published BERT. The pairs are fine-tunings, so a test holds for that checkpoint."""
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
                difference = finding_by_seed(*scores).difference
                remark = OTHER_PRECISION if (task, values[0]) == ("sst2", 2e-4) else "pairs of fine-tunings"
                test = Test(label, "gelu", f"score on {task}", difference.estimate, difference.pairs, name, model)
                yield replace(test, runs=(*runs["run"], *gelu["run"]), remark=remark)


def _without_runs() -> Iterator[Test]:
    """Tests that have no rows of the usual kind: only their results were kept, or another trainer made them."""
    for row in read_rows("without-runs").fillna({"changes": ""}).itertuples():
        error = None if pd.isna(row.half_width) else row.half_width / stats.t.ppf(0.975, row.pairs - 1)
        estimate, setup = Estimate(row.difference, error, row.pairs - 1), setup_of(row.recipe, *row.changes.split())
        test = Test(row.activation, row.against, row.measure, estimate, row.pairs, row.study, row.recipe)
        yield replace(test, setup=setup, text=MIXED_TEXT)
    losses = read_rows("raft-text-losses").query("stated")
    stalled = finding_by_seed(dict(losses["raf"]), dict(losses["gelu"])).difference
    test = Test("raf", "gelu", LOSS, stalled.estimate, stalled.pairs, "raft-text", "raft-bert-mini")
    yield replace(test, setup=setup_of("raft/mini/pretrain-bert-gelu"), text=MIXED_TEXT, remark=STALLS)
    losses = read_rows("trainer-runs").pivot(index="seed", columns="activation", values="validation_loss")
    for name in losses.columns.drop("gelu"):
        difference = finding_by_seed(dict(losses[name]), dict(losses["gelu"])).difference
        test = Test(name, "gelu", f"{LOSS} a byte", difference.estimate, difference.pairs, "trainer", TUTORIALS_MODEL)
        yield replace(test, text=BOOKS, remark="another trainer")
