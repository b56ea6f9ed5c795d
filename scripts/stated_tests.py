"""Every test that the manual's studies have stated, from the rows in results/, and the page that lists them."""

from collections.abc import Iterator, Mapping
from functools import cache
from itertools import combinations
from pathlib import Path
from typing import NamedTuple

import decoder
import finetuning_tables
import ladder
import league_tables
import pandas as pd
import polycom_tables
import raft_tables
import raft_task_tables
from collected import Collected, Measure
from costs import counts_of
from raft_task_tables import BESIDE_THE_PAPER, QUARTER, RAF, TELLING_GAIN
from study_tables import (
    RESULTS,
    Pair,
    by_seed,
    changes_to_gelu,
    difference_cell,
    tested_alone,
    tested_together,
    verdict,
)

from actbench.analysis.labels import MATCHED
from actbench.analysis.layer_shapes import layer_effect
from actbench.analysis.statistics import MARGIN, Difference, corrected
from actbench.analysis.suites import ZERO_SHOT
from actbench.analysis.verdicts import NO_VERDICT, Policy, in_words
from actbench.config.placement import activation_in_label
from actbench.report.numbers import fixed, millions

BERT, DECODER, MIXTURE = "BERT", "decoder", "mixture of experts"
OVER_EIGHT = "over all eight tasks"
IN_SHORT_RUNS = {  # the recipe and kind of each model of the study `reproduce`
    "bert-femto-local": ("femto/bert-local", BERT),
    "gpt-femto": ("femto/gpt", DECODER),
    "moe-femto": ("femto/moe", MIXTURE),
}
INTRODUCTION = """# The stated tests

<!-- Written by `make docs` from the rows in docs/results/. Change scripts/stated_tests.py, not this page. -->

This table has all stated tests of the claims on [RAFT](../results/raft.md), [PolyCom](../results/polycom.md) and \
[which activation to use](../results.md), whichever way they fell. \
Those of [attention](../attention.md#does-a-kernel-replace-softmax) are on its page. PolyCom's page has \
[the further comparisons](../results/polycom.md#every-measure-against-swiglu-and-gelu) of `polycom-verdicts`.

A difference is one of held-out losses, in nats, unless it says otherwise. Each verdict has six paired seeds or \
more. An interval is widened for the tests that its study stated with it. So runs that two studies share can \
have two intervals. Only a study with a margin can find two losses \
[level](../statistics.md#better-worse-level-or-inconclusive). In `raft-tasks`, GLUE means \
[the tasks that count](../results/raft.md#does-it-help-on-tasks), unless a row says otherwise, and all pairs \
share three draws of 100 examples. The gains of \
pre-training in `raft-instruments` rest on one pre-trained model. The slopes of `polycom-claims` illustrate \
PolyCom's theorem on deep networks, and do not test it. The two dense tests against SwiGLU in the study \
`reproduce` were stated after their results were known. The head of a study's file has its command.
"""


class Model(NamedTuple):
    """What a test was made in. `table` is the file of its runs in results/."""

    kind: str
    remark: str
    parameters: float
    tokens_a_parameter: float
    study: str
    table: str
    steps: int = 0

    def test(self, subject: str, result: str, its_verdict: str) -> "Test":
        return Test(subject, result, its_verdict, self)

    def on_loss(self, differences: Mapping[Pair, Difference], subject: str = "{} minus {}") -> Iterator["Test"]:
        for pair, difference in differences.items():
            yield self.test(subject.format(*map(title, pair)), difference_cell(difference), verdict(difference))

    def on_changes(self, changes: Mapping[str, Difference], when: str) -> Iterator["Test"]:
        """Tests of whether a function's difference to GELU is another one here."""
        for name, change in changes.items():
            its_verdict = "changes" if change.is_significant else "inconclusive"
            yield self.test(f"change of {title(name)} minus GELU {when}", difference_cell(change), its_verdict)

    def on_score(self, subject: str, difference: Difference) -> "Test":
        its_verdict = in_words(difference.verdict(Policy(better="higher")))
        return self.test(subject, f"{difference_cell(difference, 1)} points", its_verdict)

    def on_shapes(self, name: str) -> "Test":
        """The test of whether the functions that the study's model of this name has learned differ by layer."""
        effect = layer_effect(raft_tables.learned_curves(self.study, name))
        return self._replace(table=f"{self.study}-curves").test(
            "variance of the shapes between the layers",
            f"{100 * effect.share:.0f} %, p = {effect.p_value:.2g}",
            "differs" if effect.is_significant else "inconclusive",
        )

    def on_pretraining(self, task: str, gain: float) -> "Test":
        """The evidence that a task does not tell a pre-trained model from an untrained one."""
        assert gain < TELLING_GAIN, f"pre-training shows on {task}, so the claim must be tested there"
        return self.test(f"gain of pre-training on {task}", f"{fixed(1, '+')(gain)} points", "does not count")


class Test(NamedTuple):
    """One stated test, in the manual's words."""

    subject: str
    result: str
    verdict: str
    model: Model


def model(kind: str, recipe: str, study: str, *changes: str, remark: str = "", table: str = "") -> Model:
    """A shipped recipe, with the changes that its study makes."""
    counts = counts_of(recipe, *changes)
    tokens_a_parameter = float(f"{counts['tokens'] / counts['parameters']:.2g}")
    return Model(
        kind, remark, counts["parameters"], tokens_a_parameter, study, table or f"{study}-runs", counts["steps"]
    )


def title(label: str) -> str:
    """An activation as its paper spells it, where the manual has a spelling."""
    name, is_matched, _ = label.partition(f" ({MATCHED})")
    return decoder.TITLES.get(name, name) + (" at GELU's scale" if is_matched else "")


@cache
def all_tests() -> list[Test]:
    of_polycom = [*_of_polycoms_page(), *_of_polycom_zero_shot(), *_of_polycom()]
    in_decoders = [*of_polycom, *_in_the_league(), *_in_the_decoders_of_try()]
    return [*_in_main_job(), *_in_berts(), *_on_tasks(), *in_decoders, *_in_short_runs()]


def page() -> str:
    text = "| test | difference [95 %] | verdict | model | parameters | tokens a parameter | source |\n"
    text += "|---|---:|---|---|---:|---:|---|\n"
    for subject, result, its_verdict, where in all_tests():
        source = f"[{where.study}](../../recipes/studies/{where.study}.yaml), " if where.study else ""
        kind = ", ".join(filter(None, (where.kind, where.remark)))
        tokens = f"{where.tokens_a_parameter:g}" if where.tokens_a_parameter else ""
        parameters = millions(where.parameters) if where.parameters else ""
        cells = [subject, result, its_verdict, kind, parameters, tokens]
        text += f"| {' | '.join(cells)} | {source}[runs](../results/{where.table}.csv) |\n"
    return f"{INTRODUCTION}\n{text}"


def _in_main_job() -> Iterator[Test]:
    bert = model(BERT, "femto/bert-findings", "findings")
    yield from bert.on_loss(_alone(by_seed("findings", "bert-findings"), ("raf", "gelu")))
    yield bert.on_shapes("bert-findings")
    differences = _alone(by_seed("findings", "gpt-findings"), ("poly_norm", "swiglu"), ("poly_relu", "swiglu"))
    yield from model(DECODER, "femto/gpt-findings", "findings").on_loss(differences)


def _in_short_runs() -> Iterator[Test]:
    study = league_tables.stated("reproduce")
    for claim in study["claims"]:
        recipe, kind = IN_SHORT_RUNS[claim["model"]]
        pair = claim["activation"], claim.get("against", study["baseline"])
        yield from model(kind, recipe, "reproduce").on_loss(_alone(by_seed("reproduce", claim["model"]), pair))


def _alone(losses: pd.DataFrame, *pairs: Pair, margin: float | None = None) -> dict[Pair, Difference]:
    return {pair: tested_alone(losses, *pair, margin) for pair in pairs}


def _in_berts() -> Iterator[Test]:
    def raf(table: str, name: str) -> dict[Pair, Difference]:
        return _alone(by_seed(table, name).rename(columns=activation_in_label), ("raf", "gelu"))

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
    yield from league.on_loss(_alone(losses, ("raf", "gelu")) | tested_together(losses, others, MARGIN))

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
    yield from larger.on_loss(_alone(losses, ("raf", "gelu")))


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
        yield nano.on_score(f"RAF minus GELU on {name}", tested_alone(_scores(table, task), "raf", "gelu"))
    swapped = Model("BERT-base", "RAF swapped in, not whitened", 110e6, 0, "raft-published", "raft-runs")
    for subject, difference in finetuning_tables.not_whitened().items():
        yield swapped.on_score(subject, difference)


def _of_raft_glue(subject: str) -> Iterator[Test]:
    """Its claim on the mean, and its loss, which the report corrects with the single tasks and the added function."""
    bert = model(BERT, "nano/bert-pairs", "raft-glue")
    runs = pd.read_csv(RESULTS / "raft-glue-follow-ups.csv").query("model == 'bert-pairs'")
    mean = tested_alone(_in_percent(runs), "raf", "gelu")
    yield bert._replace(table="raft-glue-follow-ups").on_score(subject, mean)
    family = []
    for results in (by_seed("raft-glue", "bert-pairs"), *(_in_percent(rows) for _, rows in runs.groupby("task"))):
        family += [tested_alone(results, name, "gelu") for name in ("raf", "x_gelu")]
    yield from bert.on_loss({("raf", "gelu"): corrected(family)[0]})


def _of_polycom_zero_shot() -> Iterator[Test]:
    study, pair = "polycom-zero-shot", ("poly_norm", "swiglu")
    rows, copying = Collected(Path(study)), model(DECODER, "nano/gpt-copying", study, remark="copies")
    mean = rows.differences(Measure("gpt-copying", "score", ZERO_SHOT))[pair]
    yield copying._replace(table=f"{study}-follow-ups").on_score("PolyNorm minus SwiGLU on three zero-shot tasks", mean)
    yield from copying.on_loss({pair: rows.differences(Measure("gpt-copying"))[pair]})


def _of_polycoms_page() -> Iterator[Test]:
    rows, study = polycom_tables.rows(), polycom_tables.STUDY
    for claim in polycom_tables.claims():
        run = rows.runs[rows.runs["model"] == claim.model].iloc[0]
        kind = MIXTURE if claim.model == "mixture" else DECODER
        remark = "copies" if claim.model == "copying" else ""
        table = f"{study}-runs" if claim.is_on_pretraining else f"{study}-follow-ups"
        where = Model(kind, remark, run["parameters"], round(run["tokens"] / run["parameters"]), study, table)
        row = polycom_tables.row_of(claim)
        yield where.test(row.claim, row.ours, row.verdict)


def _of_polycom() -> Iterator[Test]:
    against_swiglu = ("poly_norm", "swiglu"), ("poly_relu", "swiglu")
    long = model(DECODER, "polycom/dense-quiet", "polycom-claims-long", "budget.steps=6400")
    yield from long.on_loss(_alone(by_seed("polycom-claims-long", "polycom-dense-long"), *against_swiglu))

    dense = model(DECODER, "polycom/dense-quiet", "polycom-claims")
    losses = by_seed("polycom-claims", "polycom-dense-quiet")
    yield from dense.on_loss(_alone(losses, *against_swiglu))
    for order, margin in {2: None, 4: MARGIN}.items():
        pair = "poly_relu", f"poly_relu (order={order})"
        yield from dense.on_loss(_alone(losses, pair, margin=margin), f"PolyReLU of order 3 minus order {order}")

    table = "polycom-claims-follow-ups"
    scored = dense._replace(table=table)
    yield scored.on_pretraining("ARC-Easy", _gain_on_arc())
    on_arc = tested_alone(_scores(table, "arc_easy"), "poly_norm", "swiglu")
    yield scored.on_score("PolyNorm minus SwiGLU on ARC-Easy", on_arc)
    ranks = difference_cell(tested_alone(_scores(table, "rank"), "poly_norm", "swiglu"), 1)
    yield scored.test("effective rank, PolyNorm minus SwiGLU", f"{ranks} % of a random matrix's", NO_VERDICT)
    slopes = difference_cell(tested_alone(_slopes(), "poly_relu", "relu"))
    networks = Model("network with one hidden layer", "", 0, 0, "polycom-claims", "polycom-claims-fits")
    yield networks.test("slope of log error against log size, PolyReLU minus ReLU", slopes, NO_VERDICT)

    sparse = by_seed("polycom-claims-moe", "polycom-moe-quiet")
    yield from model(MIXTURE, "polycom/moe-quiet", "polycom-claims-moe").on_loss(_alone(sparse, against_swiglu[0]))


def _in_the_league() -> Iterator[Test]:
    recipe, checks, table = "femto/gpt-long", "league-long-checks", "league-long-runs"
    models = {
        league_tables.LEAGUE: model(DECODER, recipe, "league-long"),
        "gpt-long-muon": model(DECODER, recipe, checks, remark="Muon", table=table),
        "gpt-long-128": model(DECODER, recipe, checks, "model.d_model=128", "model.d_ff=512", table=table),
    }
    for name, where in models.items():
        yield from where.on_loss(_lowest_first(league_tables.differences(name)))

    pairs = [("raf", "gelu"), ("poly_norm", "gelu"), ("swiglu", "gelu"), ("poly_norm", "swiglu")]
    deep = model(DECODER, "femto/gpt-deep", "league-deep", remark="six layers")
    yield from deep.on_loss(tested_together(by_seed("league-deep", "gpt-deep"), pairs, MARGIN))
    again = model(DECODER, "femto/gpt-deep", "league-deep-raf", remark="six layers, a second test")
    yield from again.on_loss(_alone(by_seed("league-deep-raf", "gpt-deep"), pairs[0], margin=MARGIN))


def _in_the_decoders_of_try() -> Iterator[Test]:
    recipe = "femto/gpt-lasting"
    usual = by_seed("transfer-lasting", "gpt-lasting")
    first = model(DECODER, recipe, "ladder-lasting", remark="Muon", table="transfer-lasting-runs")
    second = model(DECODER, "ladder/430k", "ladder-lasting", remark="Muon")
    yield from first.on_loss(ladder.differences_on(recipe))
    yield from second.on_loss(ladder.differences_on("ladder/430k"))
    yield from second.on_changes(ladder.changes(), "from the smaller model")
    faster = second._replace(remark="Muon at twice its rate", table="ladder-lasting-higher-rate-runs")
    yield from faster.on_loss(ladder.differences_at_twice_the_rate())
    slower = first._replace(remark="Muon at a lower rate", study="lasting-rate", table="lasting-rate-runs")
    yield from slower.on_loss(ladder.differences_at_lower_rate())

    doubled = model(DECODER, recipe, "length-doubled", "budget.steps=5600", remark="Muon")
    losses = by_seed("length-doubled", "gpt-doubled")
    pairs = [(name, rival) for rival, name in combinations(decoder.FIVE, 2)]
    yield from doubled.on_loss(_alone(losses, *pairs, margin=decoder.MARGIN))
    yield from doubled.on_changes(changes_to_gelu(usual, losses, decoder.FIVE[1:]), "from half as many steps")

    repeating = first._replace(remark="Muon, 3.2 passes over its text", study="", table="repeats-runs")
    changes = changes_to_gelu(usual, by_seed("repeats", "gpt-repeating"), ["raf", "poly_norm"])
    yield from repeating.on_changes(changes, "from 0.8 passes")

    against_relu2 = [(name, "relu2") for name in usual.columns.drop("relu2")]
    differences = _alone(usual, *against_relu2, margin=decoder.MARGIN)
    yield from first._replace(study="transfer-lasting").on_loss(_lowest_first(differences))

    for rung in ladder.SHORT_RUNGS:
        yield from model(DECODER, rung, "ladder", remark="Muon").on_loss(ladder.differences_on_short(rung))


def _lowest_first(differences: Mapping[Pair, Difference]) -> dict[Pair, Difference]:
    return dict(sorted(differences.items(), key=lambda item: item[1].mean or 0.0))


def _best_gain(study: str, train_size: str) -> float:
    """The most points that a BERT gains by pre-training, on any task with this many examples."""
    runs = pd.read_csv(RESULTS / f"{study}-follow-ups.csv").query("train_size == @train_size")
    scores = 100 * runs.pivot_table(index="task", columns="model", values="score")
    return float((scores["bert-nano-local"] - scores["bert-untrained"]).max())


def _gain_on_arc() -> float:
    """The mean score of the twelve decoders that were compared, minus an untrained one's."""
    checked = pd.read_csv(RESULTS / "polycom-instruments-follow-ups.csv")
    untrained = 100 * checked.query("model == 'gpt-untrained' and task == 'arc_easy'")["score"].item()
    return float(_scores("polycom-claims-follow-ups", "arc_easy").mean(axis=None) - untrained)


def _scores(table: str, task: str) -> pd.DataFrame:
    """Percent, with a row for each pre-training seed."""
    return _in_percent(pd.read_csv(RESULTS / f"{table}.csv").query("task == @task"))


def _in_percent(runs: pd.DataFrame) -> pd.DataFrame:
    """The mean score of each pre-training seed and activation."""
    return 100 * runs.pivot_table(index="pretraining_seed", columns="activation", values="score")


def _rising_shares() -> pd.DataFrame:
    """For each seed, the percentage of [-3, 3] on which the last layer's function rises, and the others' mean."""
    shapes = pd.read_csv(RESULTS / "raft-cola-shapes.csv")
    by_layer = 100 * shapes.pivot(index="runs", columns="slot", values="rises")
    return pd.DataFrame({"last": by_layer.iloc[:, -1], "others": by_layer.iloc[:, :-1].mean(axis="columns")})


def _slopes() -> pd.DataFrame:
    """For each seed, how fast the error of a fit falls with the network's size, as a mean over the targets."""
    fits = pd.read_csv(RESULTS / "polycom-claims-fits.csv", index_col="activation")
    return fits.filter(like="slopes.").groupby("activation").mean().transpose()
