"""Every claim of RAFT and PolyCom with its verdict, from the stored rows and the tests that the studies state."""

from collections import Counter
from functools import partial
from typing import NamedTuple

import ladder
import league_tables
import pandas as pd
import raft_tables
from costs import counts_of, millions, seconds
from study_tables import DEEP_PAIRS, RESULTS, by_seed, difference_cell, family, tested_alone, worth_cell

from actbench.analysis.exchange import in_tokens
from actbench.analysis.statistics import CONFIDENCE, MARGIN, Difference
from actbench.analysis.verdicts import ON_CLAIM, Policy, in_words
from actbench.config.placement import activation_in_label
from actbench.config.shipped import FOLDER
from actbench.report.numbers import duration, fixed
from actbench.study import load_study

OUT_OF_REACH = "out of reach at this size"
TELLING_GAIN = 3  # points that pre-training must gain for a task to count, as the two studies of instruments state
TWICE_AS_WIDE = ("model.d_model=128", "model.d_ff=512")  # in the study league-long-checks
DENSE_STEPS, SHORTER_STEPS = 900, 600  # the budgets of the study polycom-claims
LONGER_STEPS = 6400  # of polycom-claims-long
NO_VERDICT = "no verdict"
OF_MAIN_JOB = {"bert-femto-local": "femto/bert-local", "gpt-femto": "femto/gpt", "moe-femto": "femto/moe"}


class Outcome(NamedTuple):
    """What one study found on a claim, and in which model."""

    ours: str
    verdict: str
    where: str
    study: str


class Row(NamedTuple):
    """One claim of a paper, with every test of it."""

    claim: str
    published: str
    outcomes: list[Outcome]
    remark: str = ""

    @property
    def verdict(self) -> str:
        """The verdict of its only test, or how many of its tests have each."""
        if len(self.outcomes) == 1:
            return self.outcomes[0].verdict
        counts = Counter(outcome.verdict for outcome in self.outcomes)
        return ", ".join(f"{number} {verdict}" for verdict, number in counts.most_common())


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {"the claim": _in_full({"RAFT": _raft(), "PolyCom": _polycom()}), "claim": _main_job()}


def _in_full(papers: dict[str, list[Row]]) -> str:
    text = "| verdict | the paper | each test [95 %], with parameters × tokens a parameter |\n|---|---|---|---|\n"
    for paper, rows in papers.items():
        text += f"| **[{paper}](results/{paper.lower()}.md)** | | | |\n"
        for row in rows:
            lines = [_line(outcome, with_verdict=len(row.outcomes) > 1) for outcome in row.outcomes]
            tests = "<br>".join(filter(None, [*lines, row.remark]))
            text += f"| {row.claim} | **{row.verdict}** | {row.published} | {tests} |\n"
    return text


def _line(outcome: Outcome, with_verdict: bool) -> str:
    verdict = f" {outcome.verdict}" if with_verdict else ""
    return f"{outcome.ours}{verdict}, [{outcome.where}](../recipes/studies/{outcome.study}.yaml)"


def _size(recipe: str, *changes: str) -> str:
    """Its parameters and its tokens for each, as in "0.43 M × 2.1"."""
    counts = counts_of(recipe, *changes)
    return f"{millions(recipe, *changes)} × {counts['tokens'] / counts['parameters']:.2g}"


def _raft_at_full_size(table: str) -> str:
    study = f"raft/paper/{table}"
    return f"At full size: [`{study}`](../recipes/{study}.yaml), {_cost_of_pair('raft/paper/pretrain-bert-raf')}"


def _cost_of_pair(recipe: str) -> str:
    return f"about {duration(2 * seconds(recipe, 'H100'))} on an H100"


def _main_job() -> str:
    """The claims of `make reproduce`."""
    study = load_study(FOLDER / "studies/reproduce.yaml").study
    text = "| parameters × tokens for each | Δ loss [95 %] | verdict |\n|---|---|---:|---|\n"
    for claim in study.claims:
        assert claim.model is not None
        found = _in_main_job(claim.model, claim.activation, claim.against or study.baseline)
        text += f"| {claim.text} | {found.where} | {found.ours} | {found.verdict} |\n"
    return text


def _in_main_job(model: str, name: str, rival: str) -> Outcome:
    difference = tested_alone(by_seed("reproduce", model), name, rival)
    return _lower(difference, _size(OF_MAIN_JOB[model]), "reproduce")


def _raft() -> list[Row]:
    def on_loss(study: str, model: str, where: str, table: str = "") -> Outcome:
        losses = by_seed(table or study, model).rename(columns=activation_in_label)
        return _lower(tested_alone(losses, "raf", "gelu"), where, study)

    def on_task(study: str, train_size: str, task: str) -> list[Outcome]:
        return [_out_of_reach(_best_gain(study, train_size), task, nano, study)]

    nano = _size("nano/bert-local")
    larger = pd.read_csv(RESULTS / "raft-text-losses.csv", index_col="seed").query("stated")
    femto = _size("femto/bert-local")
    femto_long = _size("femto/bert-local", f"budget.steps={raft_tables.STEPS[raft_tables.LONG]}")
    losses = [
        on_loss("raft-length", raft_tables.LONG, femto_long),
        on_loss("raft-length", raft_tables.SHORT, femto),
        _in_main_job("bert-femto-local", "raf", "gelu"),
        on_loss("league-bert", "bert-femto-local", femto),
        on_loss("raft-local", "bert-nano-local", nano),
        on_loss("raft-cola", "bert-nano-local", nano),
        on_loss("raft-claim", "bert-nano", f"{_size('nano/bert')}, stalls"),
        on_loss("raft", "raft-bert-nano", f"{_size('raft/nano/pretrain-bert-gelu')}, stalls", table="raft-nano"),
        _lower(tested_alone(larger, "raf", "gelu"), f"{_size('raft/mini/pretrain-bert-gelu')}, stalls", "raft-text"),
    ]
    rising = difference_cell(tested_alone(_rising_shares(), "last", "others"), 1)
    shapes = [
        _by_layer("raft-length", raft_tables.LONG, femto_long),
        Outcome(f"the last layer's rising share minus the others': {rising} points,", NO_VERDICT, nano, "raft-cola"),
    ]
    cola = on_task("raft-cola-check", "all", "on CoLA, over six seeds")
    few = on_task("raft-instruments", "100", "on the best of eight tasks")
    squad = on_task("raft-instruments", "3000", "with 3,000 questions")
    stated = [
        _on_task("raft-cola-follow-ups", "cola", "RAF minus GELU on CoLA", "raf", "gelu"),
        _on_task("raft-local-finetuning-runs", "sst2", "on a subset of SST-2", "raf", "gelu"),
        _on_task("raft-local-finetuning-runs", "qqp", "on a subset of QQP", "raf", "gelu"),
    ]
    with_all = "<br>".join([*stated, _raft_at_full_size("glue-full")])
    return [
        Row("RAF gives a BERT a lower loss than GELU", "lower", losses),
        Row("shapes differ by layer", "they do", shapes, "That one stated the other sign; the paper claims none."),
        Row("higher on GLUE with all examples", "no verified figure", cola, with_all),
        Row("higher on GLUE with 100 examples", "+5.71 points", few, _raft_at_full_size("glue-low")),
        Row("higher on SQuAD", "+2.05 points with all questions", squad, _raft_at_full_size("squad")),
    ]


def _polycom() -> list[Row]:
    where = (_size("polycom/dense-quiet"), "polycom-claims")
    losses = by_seed("polycom-claims", "polycom-dense-quiet")
    dense = partial(tested_alone, losses)
    longer = partial(tested_alone, by_seed("polycom-claims-long", "polycom-dense-long"))
    where_longer = (_size("polycom/dense-quiet", f"budget.steps={LONGER_STEPS}"), "polycom-claims-long")
    norm, relu = (
        [
            _lower(longer(name, "swiglu"), *where_longer),
            *_in_decoders(name, "swiglu"),
            _lower(dense(name, "swiglu"), *where),
        ]
        for name in ("poly_norm", "poly_relu")
    )
    sparse = tested_alone(by_seed("polycom-claims-moe", "polycom-moe-quiet"), "poly_norm", "swiglu")
    mixtures = [
        _in_main_job("moe-femto", "poly_norm", "swiglu"),
        _lower(sparse, _size("polycom/moe-quiet"), "polycom-claims-moe"),
    ]
    cost = _cost_of_pair("polycom/dense-paper")
    at_full_size = f"At full size: [three commands](results/polycom.md#zero-shot-accuracy), {cost}"
    zero_shot = _out_of_reach(_gain_on_arc(), "on ARC-Easy", *where)
    on_arc = _on_task("polycom-claims-follow-ups", "arc_easy", "PolyNorm minus SwiGLU on it", "poly_norm", "swiglu")
    ranks = difference_cell(tested_alone(_scores("polycom-claims-follow-ups", "rank"), "poly_norm", "swiglu"), 1)
    rank = Outcome(f"{ranks} % of a random matrix's", NO_VERDICT, *where)
    slopes = difference_cell(tested_alone(_slopes(), "poly_relu", "relu"))
    fits = Outcome(slopes, NO_VERDICT, "log-log slope in small MLPs", "polycom-claims")
    return [
        Row("PolyNorm beats SwiGLU, and so needs fewer tokens", "−0.019, or 45 % more tokens", norm, _worth(losses)),
        Row("PolyReLU beats SwiGLU", "−0.012", relu),
        Row("PolyNorm beats SwiGLU in a mixture of experts", "−0.014", mixtures),
        Row("PolyNorm beats GELU", "lower", _in_decoders("poly_norm", "gelu")),
        Row("PolyReLU beats GELU", "lower", _in_decoders("poly_relu", "gelu")),
        Row("higher zero-shot accuracy", "+1.21 points", [zero_shot], f"{on_arc}<br>{at_full_size}"),
        Row("order 3 beats order 2", "chooses 3", [_lower(dense("poly_relu", "poly_relu (order=2)"), *where)]),
        Row("order 4 adds nothing", "chooses 3", [_no_worse(dense("poly_relu", "poly_relu (order=4)"), *where)]),
        Row("higher rank of weights", "higher", [rank], "That depends on our own normalisation."),
        Row("PolyReLU's fits improve faster than ReLU's", "a theorem", [fits], "That only illustrates it."),
    ]


def _in_decoders(name: str, rival: str) -> list[Outcome]:
    """The stated tests of this pair on the ladder, in the league, on the short ladder and in `make reproduce`."""
    deep = dict(zip(DEEP_PAIRS, family(by_seed("league-deep", "gpt-deep"), DEEP_PAIRS), strict=True))
    league = _size("femto/gpt-long")
    models = [
        *((ladder.differences_on(rung), f"{_size(rung)}, Muon", "ladder-lasting") for rung in ladder.RUNGS),
        (ladder.differences_at_twice_the_rate(), f"{_size('ladder/430k')}, Muon at twice its rate", "ladder-lasting"),
        (league_tables.differences(league_tables.LEAGUE), league, "league-long"),
        (league_tables.differences("gpt-long-muon"), f"{league}, Muon", "league-long-checks"),
        (league_tables.differences("gpt-long-128"), _size("femto/gpt-long", *TWICE_AS_WIDE), "league-long-checks"),
        (deep, _size("femto/gpt-deep"), "league-deep"),
        *((ladder.differences_on_short(rung), f"{_size(rung)}, Muon", "ladder") for rung in ladder.SHORT_RUNGS),
    ]
    stated = [_lower(tests[name, rival], where, study) for tests, where, study in models if (name, rival) in tests]
    return [*stated, _in_main_job("gpt-femto", name, rival)]


def _lower(difference: Difference, where: str, study: str) -> Outcome:
    """The outcome for the claim that a difference is below zero."""
    verdict = ON_CLAIM[difference.verdict(Policy(better="lower"))]
    return Outcome(difference_cell(difference), in_words(verdict), where, study)


def _by_layer(study: str, model: str, where: str) -> Outcome:
    """The outcome for the claim that the learned shapes differ by layer, in whatever way."""
    effect = raft_tables.layer_effect(raft_tables.learned_curves(study, model))
    verdict = "supported" if effect.p_value < 1 - CONFIDENCE else "inconclusive"
    ours = f"{100 * effect.share:.0f} % of their variance lies between the layers, p = {effect.p_value:.2g},"
    return Outcome(ours, verdict, where, study)


def _no_worse(difference: Difference, where: str, study: str) -> Outcome:
    """As the study states it: the claim holds if the loss is level with the rival's, or better."""
    outcome = _lower(difference, where, study)
    return outcome._replace(verdict="supported") if difference.verdict(Policy(margin=MARGIN)) == "level" else outcome


def _worth(losses: pd.DataFrame) -> str:
    gains = losses["swiglu"] - losses["poly_norm"]
    costs = by_seed("polycom-claims", "polycom-dense-quiet-shorter")["swiglu"] - losses["swiglu"]
    difference = tested_alone(losses, "poly_norm", "swiglu")
    worth = in_tokens(list(gains), list(costs), DENSE_STEPS / SHORTER_STEPS, difference)
    return f"In tokens, the last is {worth_cell(worth)} %."


def _out_of_reach(gain: float, task: str, where: str, study: str) -> Outcome:
    """The evidence that a task does not tell a pre-trained model from an untrained one, and the verdict."""
    assert gain < TELLING_GAIN, f"pre-training shows {task}, so the claim must be tested there"
    return Outcome(f"pre-training itself gains {fixed(1)(gain)} points {task}", OUT_OF_REACH, where, study)


def _on_task(table: str, task: str, title: str, name: str, rival: str) -> str:
    """A test that a study stated for a task. It says nothing of the claim, since the task cannot tell."""
    difference = tested_alone(_scores(table, task), name, rival)
    verdict = in_words(difference.verdict(Policy(better="higher")))
    return f"{title}: {difference_cell(difference, 1)} points, {verdict}"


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
    runs = pd.read_csv(RESULTS / f"{table}.csv").query("task == @task")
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
