"""PolyCom's claims on convergence, relative rank and approximation, each of which needs its own analysis."""

from typing import NamedTuple

from study_tables import by_seed, comparison_by_seed, markdown, read_rows

from actbench.analysis.exchange import Worth, in_tokens
from actbench.analysis.rows import Comparison
from actbench.report.numbers import with_interval

STUDY, MODEL = "polycom-claims", "polycom-dense-quiet"
APPROXIMATION, RELATIVE_RANK = "slope of the approximation error", "relative rank"


class TwoBudgets(NamedTuple):
    """The runs from which PolyNorm's gain over SwiGLU is converted to its equivalent in training tokens.

    The two activations are compared in `model`. SwiGLU is also trained as the models `shorter` and `longer`, whose
    token budgets differ by the factor `ratio`.
    """

    title: str
    study: str
    model: str
    shorter: str
    longer: str
    ratio: float

    @property
    def token_equivalent(self) -> Worth:
        losses = by_seed(self.study, self.model)
        budget_gains = by_seed(self.study, self.shorter)["swiglu"] - by_seed(self.study, self.longer)["swiglu"]
        comparison = comparison_by_seed(dict(losses["poly_norm"]), dict(losses["swiglu"]))
        return in_tokens(comparison, list(budget_gains), self.ratio)


PREREGISTERED = TwoBudgets("AdamW, 2 tokens per parameter", STUDY, MODEL, f"{MODEL}-shorter", MODEL, 1.5)
TUNED = [
    TwoBudgets(f"{title}, {n} tokens per parameter", "polynorm-tuned", f"{kind}-{n}", f"{kind}-15", f"{kind}-60", 4)
    for kind, title in (("adamw", "AdamW"), ("muon", "Muon"))
    for n in (15, 60)
]


def approximation() -> Comparison:
    """Compares PolyReLU with ReLU on the log-log slope of error against parameters, averaged over three targets."""
    slopes = read_rows(f"{STUDY}-fits").set_index("activation").filter(like="slopes.")
    by_activation = slopes.groupby("activation").mean()
    return comparison_by_seed(*(dict(enumerate(by_activation.loc[name])) for name in ("poly_relu", "relu")))


def relative_rank() -> Comparison:
    """Compares PolyNorm with SwiGLU on effective rank, divided by that of a random matrix of the same shape."""
    rows = read_rows(f"{STUDY}-follow-ups").query("task == 'rank'")
    ranks = rows.pivot(index="pretraining_seed", columns="activation", values="score")
    return comparison_by_seed(dict(ranks["poly_norm"]), dict(ranks["swiglu"]))


def tables() -> dict[str, str]:
    """Returns the Markdown of each table after its first header cell, keyed by that cell."""
    convergence = []
    for each in (PREREGISTERED, *TUNED):
        equivalent = each.token_equivalent
        assert equivalent.ratio is not None and equivalent.at_least is not None and equivalent.at_most is not None
        cell = with_interval(
            100 * (equivalent.ratio - 1), [100 * (end - 1) for end in (equivalent.at_least, equivalent.at_most)], 0, "+"
        )
        convergence.append(
            [each.title, cell, {"more": "better", "fewer": "worse"}.get(equivalent.verdict, "inconclusive")]
        )
    return {"PolyNorm against SwiGLU, with": markdown(["equivalent extra tokens, % (95% CI)", "verdict"], convergence)}
