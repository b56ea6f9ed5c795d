"""The stated tests in BERTs: of the loss, the shapes and the tasks."""

from collections.abc import Iterator

import finetuning_tables
import pandas as pd
import raft_tables
import raft_task_tables
from raft_task_tables import BESIDE_THE_PAPER, QUARTER, RAF
from stated import BERT, Model, Test, each_alone, in_percent, model, scores_on
from study_tables import RESULTS, Pair, by_seed, tested_alone, tested_together, verdict

from actbench.analysis.statistics import MARGIN, Difference, corrected
from actbench.config.placement import activation_in_label
from actbench.report.numbers import difference_cell

OVER_EIGHT = "over all eight tasks"


def tests() -> list[Test]:
    return [*_in_berts(), *_on_tasks()]


def _in_berts() -> Iterator[Test]:
    def raf(table: str, name: str) -> dict[Pair, Difference]:
        return each_alone(by_seed(table, name).rename(columns=activation_in_label), ("raf", "gelu"))

    for lengths in raft_tables.BY_WIDTH.values():
        study = lengths.study
        short, long = lengths.steps
        models = {name: model(BERT, "femto/bert-local", study, *lengths.changes_of(name)) for name in (short, long)}
        yield from models[long].on_loss(raf(study, long))
        yield from models[long].on_changes({"raf": lengths.change_with_length()}, "from the short runs")
        if long == raft_tables.LONG:
            yield models[long].on_shapes(long)
        yield from models[short].on_loss(raf(study, short))

    for_tasks = model(BERT, "nano/bert-pairs-long", "raft-tasks")
    yield from for_tasks.on_loss(raf("raft-tasks", raft_task_tables.MODEL))
    yield for_tasks.on_shapes(raft_task_tables.MODEL)
    yield from _with_a_decaying_rate()
    # This study corrects its loss together with its single tasks.
    on_tasks = [BESIDE_THE_PAPER._replace(tasks=(task,)).difference(RAF) for task in BESIDE_THE_PAPER.tasks]
    loss, *_ = corrected([*raf("raft-draws", raft_task_tables.MODEL).values(), *on_tasks])
    yield from model(BERT, "nano/bert-pairs-long", "raft-draws").on_loss({("raf", "gelu"): loss})

    league = model(BERT, "femto/bert-local", "league-bert")
    losses = by_seed("league-bert", "bert-femto-local").rename(columns=activation_in_label)
    others = [(name, "gelu") for name in ("poly_relu", "poly_norm", "swiglu", "relu2")]
    yield from league.on_loss(each_alone(losses, ("raf", "gelu")) | tested_together(losses, others, MARGIN))

    for study in ("raft-local", "raft-cola"):
        yield from model(BERT, "nano/bert-local", study).on_loss(raf(study, "bert-nano-local"))
    rising = difference_cell(tested_alone(_rising_shares(), "last", "others"), 1)
    yield model(BERT, "nano/bert-local", "raft-cola", table="raft-cola-shapes").test(
        "share of [−3, 3] on which the last layer rises, minus the others'", f"{rising} points", "not as stated"
    )

    yield from model(BERT, "nano/bert", "raft-claim", remark="stalls").on_loss(raf("raft-claim", "bert-nano"))
    as_released = model(BERT, "raft/nano/pretrain-bert-gelu", "raft", remark="stalls", table="raft-nano-runs")
    yield from as_released.on_loss(raf("raft-nano", "raft-bert-nano"))
    larger = model(BERT, "raft/mini/pretrain-bert-gelu", "raft-text", remark="stalls", table="raft-text-losses")
    losses = pd.read_csv(RESULTS / "raft-text-losses.csv", index_col="seed").query("stated")
    yield from larger.on_loss(each_alone(losses, ("raf", "gelu")))


def _with_a_decaying_rate() -> Iterator[Test]:
    decaying = "raf (pooler raf init=tanh, lr=0.005)"
    constant = "raf (pooler raf init=tanh, lr=0.005, schedule=constant)"
    losses = by_seed("raft-decay", raft_task_tables.MODEL)
    differences = tested_together(losses, [(decaying, constant), (decaying, "gelu")])
    bert = model(BERT, "nano/bert-pairs-long", "raft-decay")
    for partner, difference in zip(("RAF with a constant one", "GELU"), differences.values(), strict=True):
        yield bert.test(f"RAF with a decaying rate minus {partner}", difference_cell(difference), verdict(difference))


def _on_tasks() -> Iterator[Test]:
    learns = model(BERT, "nano/bert-pairs-long", "raft-tasks", table="raft-tasks-follow-ups")
    # This one comes first, since a claim shows the first of equals.
    own_draws = learns._replace(study="raft-draws", table="raft-draws-follow-ups")
    subject = f"RAF minus GELU on {BESIDE_THE_PAPER.title}, {OVER_EIGHT}"
    yield own_draws.on_score(subject, BESIDE_THE_PAPER.as_reported(RAF))
    yield from _of_raft_glue(subject)
    for setting, learning_on in raft_task_tables.learning_minus_fixed().items():
        control = learns.on_score(
            f"a quarter of the pre-training minus all of it, on {setting.title}",
            setting.that_counts.difference(QUARTER),
        )
        assert control.verdict == "worse", f"{setting.title} cannot tell a worse pre-training, so a tie has no verdict"
        yield control
        subject = f"RAF minus GELU on {setting.title}"
        yield learns.on_score(subject, setting.that_counts.difference(RAF))
        if setting.that_counts != setting:
            yield learns.on_score(f"{subject}, {OVER_EIGHT}", setting.as_reported(RAF))
        yield learns.on_score(f"RAF minus fixed RAF on {setting.title}", learning_on)

    for study, train_size, task in (
        ("raft-instruments", "100", "the best of GLUE's tasks, with 100 examples"),
        ("raft-instruments", "3000", "SQuAD, with 3,000 questions"),
        ("raft-cola-check", "all", "CoLA, with all examples"),
    ):
        nano = model(BERT, "nano/bert-local", study, table=f"{study}-follow-ups")
        yield nano.on_pretraining(task, _best_gain(study, train_size))
    for study, table, task, name in (
        ("raft-cola", "raft-cola-follow-ups", "cola", "CoLA"),
        ("raft-local", "raft-local-finetuning-runs", "sst2", "a subset of SST-2"),
        ("raft-local", "raft-local-finetuning-runs", "qqp", "a subset of QQP"),
    ):
        nano = model(BERT, "nano/bert-local", study, table=table)
        yield nano.on_score(f"RAF minus GELU on {name}", tested_alone(scores_on(table, task), "raf", "gelu"))
    swapped = Model("BERT-base", "RAF swapped in, not whitened", 110e6, 0, "raft-published", "raft-runs")
    for subject, difference in finetuning_tables.not_whitened().items():
        yield swapped.on_score(subject, difference)


def _of_raft_glue(subject: str) -> Iterator[Test]:
    """Its claim on the mean, and its loss, which the report corrects with the single tasks and the added function."""
    bert = model(BERT, "nano/bert-pairs", "raft-glue")
    runs = pd.read_csv(RESULTS / "raft-glue-follow-ups.csv").query("model == 'bert-pairs'")
    mean = tested_alone(in_percent(runs), "raf", "gelu")
    yield bert._replace(table="raft-glue-follow-ups").on_score(subject, mean)
    family = []
    for results in (by_seed("raft-glue", "bert-pairs"), *(in_percent(rows) for _, rows in runs.groupby("task"))):
        family += [tested_alone(results, name, "gelu") for name in ("raf", "x_gelu")]
    yield from bert.on_loss({("raf", "gelu"): corrected(family)[0]})


def _best_gain(study: str, train_size: str) -> float:
    """The most points that a BERT gains by pre-training, on any task with this many examples."""
    runs = pd.read_csv(RESULTS / f"{study}-follow-ups.csv").query("train_size == @train_size")
    scores = 100 * runs.pivot_table(index="task", columns="model", values="score")
    return float((scores["bert-nano-local"] - scores["bert-untrained"]).max())


def _rising_shares() -> pd.DataFrame:
    """For each seed, the percentage of [-3, 3] on which the last layer's function rises, and the others' mean."""
    shapes = pd.read_csv(RESULTS / "raft-cola-shapes.csv")
    by_layer = 100 * shapes.pivot(index="runs", columns="slot", values="rises")
    return pd.DataFrame({"last": by_layer.iloc[:, -1], "others": by_layer.iloc[:, :-1].mean(axis="columns")})
