"""Every claim of RAFT and PolyCom with its verdict, from the stored rows and the tests that the studies state."""

from dataclasses import replace
from functools import partial
from typing import NamedTuple

import league_tables
import pandas as pd
from costs import millions, seconds
from study_tables import RESULTS, by_seed, difference_cell, family, worth_cell

from actbench.analysis.cohorts import grouped
from actbench.analysis.exchange import in_tokens
from actbench.analysis.statistics import MARGIN, Difference
from actbench.analysis.verdicts import ON_CLAIM, Direction, Policy, in_words
from actbench.config.shipped import FOLDER
from actbench.report.numbers import duration, fixed
from actbench.study import load_study

OUT_OF_REACH = "out of reach at this size"
TELLING_GAIN = 3  # points that pre-training must gain for a task to count, as the two studies of instruments state
TWICE_AS_WIDE = ("model.d_model=128", "model.d_ff=512")  # in the study league-long-checks
DENSE_STEPS, SHORTER_STEPS = 900, 600  # the budgets of the study polycom-claims


class Row(NamedTuple):
    claim: str
    published: str
    ours: str
    verdict: str
    size: str
    study: str
    at_full_size: str = ""  # what to run at the paper's size and what that costs, for a claim that is out of reach


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    papers = {"RAFT": _raft(), "PolyCom": _polycom()}
    return {"the claim": _in_full(papers), "in our small models": _in_short(papers), "claim": _main_job()}


def _in_full(papers: dict[str, list[Row]]) -> str:
    text = "| verdict | the paper | ours [95 %] | our size | study |\n|---|---|---|---|---:|---|\n"
    for paper, rows in papers.items():
        text += f"| **[{paper}](results/{paper.lower()}.md)** | | | | | |\n"
        for row in rows:
            study = f"[`{row.study}`](../recipes/studies/{row.study}.yaml)"
            if row.at_full_size:
                study += f". At the paper's size: {row.at_full_size}"
            text += f"| {row.claim} | **{row.verdict}** | {row.published} | {row.ours} | {row.size} | {study} |\n"
    return text


def _raft_at_full_size(table: str) -> str:
    study = f"raft/paper/{table}"
    return f"[`{study}`](../recipes/{study}.yaml), {_cost_of_pair('raft/paper/pretrain-bert-raf')}"


def _cost_of_pair(recipe: str) -> str:
    return f"about {duration(2 * seconds(recipe, 'H100'))} on an H100"


def _in_short(papers: dict[str, list[Row]]) -> str:
    text = "| RAFT: RAF against GELU | PolyCom: against SwiGLU |\n|---|---|---|\n"
    by_verdict = [grouped(rows, lambda row: row.verdict) for rows in papers.values()]
    for verdict in ("supported", "refuted", "inconclusive", OUT_OF_REACH):
        cells = ["; ".join(row.claim for row in of_paper.get(verdict, ())) for of_paper in by_verdict]
        text += f"| **{verdict}** | {' | '.join(cells)} |\n"
    return text


def _main_job() -> str:
    """The claims of `make reproduce`."""
    study = load_study(FOLDER / "studies/reproduce.yaml").study
    text = "| Δ loss [95 %] | verdict |\n|---|---:|---|\n"
    for claim in study.claims:
        assert claim.model is not None
        difference = _tested_alone(by_seed("reproduce", claim.model), claim.activation, claim.against or study.baseline)
        text += f"| {claim.text} | {difference_cell(difference)} | {_verdict(difference, 'lower')} |\n"
    return text


def _raft() -> list[Row]:
    row = partial(Row, size=millions("nano/bert-local"), study="raft-cola")
    on_all = partial(row, study="raft-cola-check", at_full_size=_raft_at_full_size("glue-full"))
    on_100 = partial(row, study="raft-instruments", at_full_size=_raft_at_full_size("glue-low"))
    on_squad = partial(row, study="raft-instruments", at_full_size=_raft_at_full_size("squad"))

    loss = _tested_alone(by_seed("raft-cola", "bert-nano-local"), "raf", "gelu")
    shapes = _tested_alone(_rising_shares(), "last", "others")
    cola = _out_of_reach(_best_gain("raft-cola-check", "all"), "on CoLA, over six seeds")
    few = _out_of_reach(_best_gain("raft-instruments", "100"), "on the best of eight tasks")
    squad = _out_of_reach(_best_gain("raft-instruments", "3000"), "with 3,000 questions")
    return [
        row("lower perplexity", "lower", *_lower(loss)),
        row("shapes differ by layer (post hoc)", "they do", *_shapes_differ(shapes)),
        on_all("higher on GLUE with all examples", "no verified figure", *cola),
        on_100("higher on GLUE with 100 examples", "+5.71 points", *few),
        on_squad("higher on SQuAD", "+2.05 points with all questions", *squad),
    ]


def _polycom() -> list[Row]:
    row = partial(Row, size=millions("polycom/dense-quiet"), study="polycom-claims")
    in_league = partial(Row, size=millions("femto/gpt-long"), study="league-long")
    in_wider = partial(Row, size=millions("femto/gpt-long", *TWICE_AS_WIDE), study="league-long-checks")
    in_mixture = partial(Row, size=millions("polycom/moe-quiet"), study="polycom-claims-moe")
    in_fits = partial(row, size="small MLPs")
    commands = "[three commands](results/polycom.md#zero-shot-accuracy)"
    on_tasks = partial(row, at_full_size=f"{commands}, {_cost_of_pair('polycom/dense-paper')}")

    losses = by_seed("polycom-claims", "polycom-dense-quiet")
    dense = partial(_tested_alone, losses)
    tuned = league_tables.differences(league_tables.LEAGUE)
    wider = league_tables.differences("gpt-long-128")
    sparse = _tested_alone(by_seed("polycom-claims-moe", "polycom-moe-quiet"), "poly_norm", "swiglu")
    rank = _tested_alone(_decoder_scores("rank"), "poly_norm", "swiglu")
    slope = _tested_alone(_slopes(), "poly_relu", "relu")
    return [
        in_league("PolyNorm wins in a plain decoder", "−0.019 nats", *_lower(tuned["poly_norm", "swiglu"])),
        in_wider("PolyNorm wins in one twice as wide", "−0.019 nats", *_lower(wider["poly_norm", "swiglu"])),
        row("PolyNorm wins in a decoder with our start", "−0.019 nats", *_lower(dense("poly_norm", "swiglu"))),
        row("it is worth more tokens there", "45 %", *_worth(losses)),
        in_league("PolyReLU wins in a plain decoder", "−0.012 nats", *_lower(tuned["poly_relu", "swiglu"])),
        row("PolyReLU wins in a decoder with our start", "−0.012 nats", *_lower(dense("poly_relu", "swiglu"))),
        in_mixture("PolyNorm wins in a mixture of experts", "−0.014 nats", *_lower(sparse)),
        on_tasks("higher zero-shot accuracy", "+1.21 points", *_out_of_reach(_gain_on_arc(), "on ARC-Easy")),
        row("order 3 beats order 2", "chooses 3", *_lower(dense("poly_relu", "poly_relu (order=2)"))),
        row("order 4 adds nothing", "chooses 3", *_no_worse(dense("poly_relu", "poly_relu (order=4)"))),
        row("higher rank of weights, by our measure", "higher", *_higher(rank, "% of a random matrix's")),
        in_fits(
            "PolyReLU's fits improve faster than ReLU's", "a theorem", *_lower(slope, "in log-log slope", digits=1)
        ),
    ]


def _tested_alone(values: pd.DataFrame, name: str, rival: str) -> Difference:
    (difference,) = family(values, [(name, rival)])
    return difference


def _verdict(difference: Difference, claimed: Direction) -> str:
    return in_words(ON_CLAIM[difference.verdict(Policy(better=claimed))])


def _lower(difference: Difference, unit: str = "nats", digits: int = 3) -> tuple[str, str]:
    """Our figure and the verdict, for the claim that a difference is below zero."""
    widened = f", widened for {difference.tests} tests" if difference.tests > 1 else ""
    return f"{difference_cell(difference, digits)} {unit}{widened}", _verdict(difference, "lower")


def _higher(difference: Difference, unit: str) -> tuple[str, str]:
    return f"{difference_cell(difference, 1)} {unit}", _verdict(difference, "higher")


def _shapes_differ(difference: Difference) -> tuple[str, str]:
    """The paper claims no direction, so either sign supports it. This is post hoc, since our study stated one."""
    measure = "[the last layer's rising share](results/raft.md#what-do-the-functions-learn) minus the others'"
    ours, as_stated = _higher(difference, "points")
    if as_stated == "refuted":
        return f"{measure}: {ours}. We had predicted the opposite sign", "supported"
    return f"{measure}: {ours}", as_stated


def _no_worse(difference: Difference) -> tuple[str, str]:
    """As the study states it: the claim holds if the loss is level with the rival's, or better."""
    ours, verdict = _lower(difference)
    return ours, "supported" if replace(difference, margin=MARGIN).is_level else verdict


def _worth(losses: pd.DataFrame) -> tuple[str, str]:
    gains = losses["swiglu"] - losses["poly_norm"]
    costs = by_seed("polycom-claims", "polycom-dense-quiet-shorter")["swiglu"] - losses["swiglu"]
    difference = _tested_alone(losses, "poly_norm", "swiglu")
    worth = in_tokens(list(gains), list(costs), DENSE_STEPS / SHORTER_STEPS, difference)
    return f"{worth_cell(worth)} %", _verdict(difference, "lower")  # both have the same test


def _out_of_reach(gain: float, where: str) -> tuple[str, str]:
    """The evidence that a task does not tell a pre-trained model from an untrained one, and the verdict."""
    assert gain < TELLING_GAIN, f"pre-training shows {where}, so the claim must be tested there"
    return f"pre-training itself gains {fixed(1)(gain)} points {where}", OUT_OF_REACH


def _best_gain(study: str, train_size: str) -> float:
    """The most points that a BERT gains by pre-training, on any task with this many examples."""
    runs = pd.read_csv(RESULTS / f"{study}-follow-ups.csv").query("train_size == @train_size")
    scores = 100 * runs.pivot_table(index="task", columns="model", values="score")
    return float((scores["bert-nano-local"] - scores["bert-untrained"]).max())


def _gain_on_arc() -> float:
    """The mean score of the twelve decoders that were compared, minus an untrained one's."""
    checked = pd.read_csv(RESULTS / "polycom-instruments-follow-ups.csv")
    untrained = 100 * checked.query("model == 'gpt-untrained' and task == 'arc_easy'")["score"].item()
    return float(_decoder_scores("arc_easy").mean(axis=None) - untrained)


def _decoder_scores(task: str) -> pd.DataFrame:
    """Percent, with a row for each pre-training seed."""
    runs = pd.read_csv(RESULTS / "polycom-claims-follow-ups.csv").query("task == @task")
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
