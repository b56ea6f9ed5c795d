"""PolyCom's claims on convergence, relative rank and approximation, which are no plain difference of a run's result."""

from typing import NamedTuple

from study_tables import by_seed, finding_by_seed, markdown, read_rows

from actbench.analysis.exchange import Worth, in_tokens
from actbench.analysis.findings import Finding
from actbench.report.numbers import difference_cell, with_interval

STUDY, MODEL = "polycom-claims", "polycom-dense-quiet"
APPROXIMATION, RELATIVE_RANK = "slope of the approximation error", "relative rank"


class TwoBudgets(NamedTuple):
    """A model in which PolyNorm meets SwiGLU, and the two between which SwiGLU's budget differs by `ratio`."""

    title: str
    study: str
    model: str
    shorter: str
    longer: str
    ratio: float

    @property
    def worth(self) -> Worth:
        losses = by_seed(self.study, self.model)
        costs = by_seed(self.study, self.shorter)["swiglu"] - by_seed(self.study, self.longer)["swiglu"]
        finding = finding_by_seed(dict(losses["poly_norm"]), dict(losses["swiglu"]))
        return in_tokens(list(losses["swiglu"] - losses["poly_norm"]), list(costs), self.ratio, finding.difference)


AS_STATED = TwoBudgets("AdamW, untuned, 2 tokens per parameter", STUDY, MODEL, f"{MODEL}-shorter", MODEL, 1.5)
TUNED = [
    TwoBudgets(f"{title}, {n} tokens per parameter", "polynorm-tuned", f"{kind}-{n}", f"{kind}-15", f"{kind}-60", 4)
    for kind, title in (("adamw", "AdamW"), ("muon", "Muon"))
    for n in (15, 60)
]


def approximation() -> Finding:
    """A seed's value is its mean log-log slope of the error against the parameters, over three target functions."""
    slopes = read_rows(f"{STUDY}-fits").set_index("activation").filter(like="slopes.")
    by_activation = slopes.groupby("activation").mean()
    return finding_by_seed(*(dict(enumerate(by_activation.loc[name])) for name in ("poly_relu", "relu")))


def relative_rank() -> Finding:
    """The effective rank as a share of that of a random matrix of the same shape."""
    rows = read_rows(f"{STUDY}-follow-ups").query("task == 'rank'")
    ranks = rows.pivot(index="pretraining_seed", columns="activation", values="score")
    return finding_by_seed(dict(ranks["poly_norm"]), dict(ranks["swiglu"]))


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    convergence = []
    for each in (AS_STATED, *TUNED):
        worth = each.worth
        assert worth.ratio is not None and worth.at_least is not None and worth.at_most is not None
        cell = with_interval(
            100 * (worth.ratio - 1), [100 * (end - 1) for end in (worth.at_least, worth.at_most)], 0, "+"
        )
        convergence.append([each.title, cell, {"more": "better", "fewer": "worse"}.get(worth.verdict, "inconclusive")])
    fits, rank = approximation(), relative_rank()
    stated = [
        ["PolyReLU minus ReLU: log-log slope of the error", difference_cell(fits.difference, 2), _in_favour(fits, -1)],
        ["PolyNorm minus SwiGLU: relative rank", difference_cell(rank.difference, 3), _in_favour(rank, +1)],
    ]
    return {
        "PolyNorm against SwiGLU, with": markdown(["equivalent extra tokens, % (95% CI)", "verdict"], convergence),
        "stated in advance": markdown(["Δ (95% CI)", "seeds in favour"], stated),
    }


def _in_favour(finding: Finding, sign: int) -> str:
    return f"{sum(sign * difference > 0 for difference in finding.by_seed.values())} of {len(finding.by_seed)}"
