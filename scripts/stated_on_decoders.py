"""The stated tests in decoders: of PolyCom's claims, and of which activation to use."""

from collections.abc import Iterator, Mapping
from itertools import combinations
from pathlib import Path

import decoder
import ladder
import league_tables
import pandas as pd
import polycom_tables
from collected import Collected, Measure
from stated import DECODER, MIXTURE, Model, Test, each_alone, model, scores_on
from study_tables import RESULTS, Pair, by_seed, changes_to_gelu, tested_alone, tested_together

from actbench.analysis.statistics import MARGIN, Difference
from actbench.analysis.suites import ZERO_SHOT
from actbench.analysis.verdicts import NO_VERDICT
from actbench.report.numbers import difference_cell


def tests() -> list[Test]:
    of_polycom = [*_of_polycoms_page(), *_of_polycom_zero_shot(), *_of_polycom()]
    return [*of_polycom, *_in_the_league(), *_in_the_decoders_of_try()]


def _of_polycoms_page() -> Iterator[Test]:
    rows, study = polycom_tables.rows(), polycom_tables.STUDY
    for claim in rows.study.claims:
        run = rows.runs[rows.runs["model"] == claim.model].iloc[0]
        kind = MIXTURE if claim.model == "mixture" else DECODER
        remark = "copies" if claim.model == "copying" else ""
        table = f"{study}-runs" if claim.is_on_pretraining else f"{study}-follow-ups"
        where = Model(kind, remark, run["parameters"], round(run["tokens"] / run["parameters"]), study, table)
        row = polycom_tables.row_of(claim)
        yield where.test(row.claim, row.ours, row.verdict)


def _of_polycom_zero_shot() -> Iterator[Test]:
    study, pair = "polycom-zero-shot", ("poly_norm", "swiglu")
    rows, copying = Collected(Path(study)), model(DECODER, "nano/gpt-copying", study, remark="copies")
    mean = rows.differences(Measure("gpt-copying", "score", ZERO_SHOT))[pair]
    yield copying._replace(table=f"{study}-follow-ups").on_score("PolyNorm minus SwiGLU on three zero-shot tasks", mean)
    yield from copying.on_loss({pair: rows.differences(Measure("gpt-copying"))[pair]})


def _of_polycom() -> Iterator[Test]:
    against_swiglu = ("poly_norm", "swiglu"), ("poly_relu", "swiglu")
    long = model(DECODER, "polycom/dense-quiet", "polycom-claims-long", "budget.steps=6400")
    yield from long.on_loss(each_alone(by_seed("polycom-claims-long", "polycom-dense-long"), *against_swiglu))

    dense = model(DECODER, "polycom/dense-quiet", "polycom-claims")
    losses = by_seed("polycom-claims", "polycom-dense-quiet")
    yield from dense.on_loss(each_alone(losses, *against_swiglu))
    for order, margin in {2: None, 4: MARGIN}.items():
        pair = "poly_relu", f"poly_relu (order={order})"
        yield from dense.on_loss(each_alone(losses, pair, margin=margin), f"PolyReLU of order 3 minus order {order}")

    table = "polycom-claims-follow-ups"
    scored = dense._replace(table=table)
    yield scored.on_pretraining("ARC-Easy", _gain_on_arc())
    on_arc = tested_alone(scores_on(table, "arc_easy"), "poly_norm", "swiglu")
    yield scored.on_score("PolyNorm minus SwiGLU on ARC-Easy", on_arc)
    ranks = difference_cell(tested_alone(scores_on(table, "rank"), "poly_norm", "swiglu"), 1)
    yield scored.test("effective rank, PolyNorm minus SwiGLU", f"{ranks} % of a random matrix's", NO_VERDICT)
    slopes = difference_cell(tested_alone(_slopes(), "poly_relu", "relu"))
    networks = Model("network with one hidden layer", "", 0, 0, "polycom-claims", "polycom-claims-fits")
    yield networks.test("slope of log error against log size, PolyReLU minus ReLU", slopes, NO_VERDICT)

    sparse = by_seed("polycom-claims-moe", "polycom-moe-quiet")
    yield from model(MIXTURE, "polycom/moe-quiet", "polycom-claims-moe").on_loss(each_alone(sparse, against_swiglu[0]))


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
    yield from again.on_loss(each_alone(by_seed("league-deep-raf", "gpt-deep"), pairs[0], margin=MARGIN))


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
    yield from doubled.on_loss(each_alone(losses, *pairs, margin=decoder.MARGIN))
    yield from doubled.on_changes(changes_to_gelu(usual, losses, decoder.FIVE[1:]), "from half as many steps")

    repeating = first._replace(remark="Muon, 3.2 passes over its text", study="", table="repeats-runs")
    changes = changes_to_gelu(usual, by_seed("repeats", "gpt-repeating"), ["raf", "poly_norm"])
    yield from repeating.on_changes(changes, "from 0.8 passes")

    against_relu2 = [(name, "relu2") for name in usual.columns.drop("relu2")]
    differences = each_alone(usual, *against_relu2, margin=decoder.MARGIN)
    yield from first._replace(study="transfer-lasting").on_loss(_lowest_first(differences))

    for rung in ladder.SHORT_RUNGS:
        yield from model(DECODER, rung, "ladder", remark="Muon").on_loss(ladder.differences_on_short(rung))


def _lowest_first(differences: Mapping[Pair, Difference]) -> dict[Pair, Difference]:
    return dict(sorted(differences.items(), key=lambda item: item[1].mean or 0.0))


def _gain_on_arc() -> float:
    """The mean score of the twelve decoders that were compared, minus an untrained one's."""
    checked = pd.read_csv(RESULTS / "polycom-instruments-follow-ups.csv")
    untrained = 100 * checked.query("model == 'gpt-untrained' and task == 'arc_easy'")["score"].item()
    return float(scores_on("polycom-claims-follow-ups", "arc_easy").mean(axis=None) - untrained)


def _slopes() -> pd.DataFrame:
    """For each seed, how fast the error of a fit falls with the network's size, as a mean over the targets."""
    fits = pd.read_csv(RESULTS / "polycom-claims-fits.csv", index_col="activation")
    return fits.filter(like="slopes.").groupby("activation").mean().transpose()
