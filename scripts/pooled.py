"""Pools the long experiments of evidence.py into one verdict for each claim. The whole manual uses these verdicts.

Experiments with the same model, optimiser and seeds are not independent, so they are first merged into one unit, seed
by seed. statsmodels then pools the units in a random-effects meta-analysis (Paule-Mandel). The confidence interval is
a t-interval over the units, and is never narrower than the Hartung-Knapp interval.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np
from evidence import LONG_STEPS, LONG_TOKENS, LOSS, ON_SENSITIVE_TASKS, PairedExperiment, all_experiments
from sources import BERT, GPT, MIXTURE, SIZE_STUDIES, Setup
from statsmodels.stats.meta_analysis import combine_effects
from study_tables import RESULTS, capped_cell, markdown, read_rows

from actbench.analysis.cohorts import grouped
from actbench.analysis.estimates import Estimate, weighted_sum
from actbench.analysis.pooling import merged_by_seed, pooled_verdict
from actbench.analysis.verdicts import Direction, in_words
from actbench.report.evidence import ClaimEvidence, Model, Published
from actbench.report.figures.evidence import plot_evidence
from actbench.report.numbers import millions, value_range
from actbench.report.spelling import spelled

GPTS = (GPT, MIXTURE)
SIMILARITY = "similarity of layers"


@dataclass(frozen=True)
class Claim:
    """The claim that `activation` is better than the baseline `against` on this measure, in these kinds of model.

    `paper` is the published value. `optimizer` selects the experiments that used that optimiser. `has_one_model` says
    that the long experiments differ only in their seeds, so their unweighted mean replaces the meta-analysis.
    """

    text: str
    paper: str
    activation: str
    against: str
    measure: str = LOSS
    kinds: tuple[str, ...] = GPTS
    better: Direction = "lower"
    has_one_model: bool = False
    optimizer: str | None = None

    @cached_property
    def experiments(self) -> list[PairedExperiment]:
        """The claim's experiments, both short and long, in ascending order of training steps."""
        about = self.activation, self.against, self.measure
        selected = []
        for experiment in all_experiments():
            setup = experiment.setup
            if (experiment.activation, experiment.against, experiment.measure) != about or experiment.remark:
                continue
            if setup and setup.kind in self.kinds and self.optimizer in (None, setup.optimizer):
                selected.append(experiment)
        return sorted(selected, key=lambda experiment: _setup(experiment).steps)

    @property
    def pooled_experiments(self) -> list[PairedExperiment]:
        return [experiment for experiment in self.experiments if experiment.is_long]

    @property
    def size_series(self) -> list[PairedExperiment]:
        """The experiments of the sweep over model size, smallest first. The smallest model's is not long."""
        return [experiment for experiment in self.experiments if experiment.source in SIZE_STUDIES]

    @cached_property
    def estimate(self) -> Estimate:
        experiments = self.pooled_experiments
        if self.has_one_model:
            return weighted_sum([(1 / len(experiments), experiment.estimate) for experiment in experiments])
        return pool(experiments)

    @property
    def n_in_favour(self) -> int:
        return sum((experiment.estimate.mean < 0) == (self.better == "lower") for experiment in self.pooled_experiments)

    @property
    def verdict(self) -> str:
        if all(experiment.fails_control for experiment in self.pooled_experiments):
            return "no verdict"
        by_model = [_merged(experiments) for experiments in self.by_model.values()]
        return in_words(pooled_verdict(self.estimate, by_model, self.better))

    @property
    def by_model(self) -> dict[object, list[PairedExperiment]]:
        """The pooled experiments, grouped by model and optimiser, in ascending order of model size."""
        return grouped(sorted(self.pooled_experiments, key=lambda experiment: _setup(experiment).parameters), _model)

    @property
    def summary(self) -> str:
        """The pooled difference, unless the models disagree in sign."""
        return "see below" if self.verdict == "depends on the set-up" else self.cell()

    def cell(self, estimate: Estimate | None = None) -> str:
        """Formats `estimate`, by default the pooled difference, with its confidence interval."""
        estimate = estimate or self.estimate
        digits = 1 if "score" in self.measure else 2 if "rank" in self.measure else 3
        return capped_cell(estimate, digits)


def pool(experiments: Sequence[PairedExperiment]) -> Estimate:
    """Returns the random-effects estimate of the mean difference over these experiments' set-ups."""
    units = [_merged(alike) for alike in grouped(experiments, _unit).values()]
    if len(units) == 1:
        return units[0]
    means, errors = np.array([(unit.mean, unit.error) for unit in units], dtype=float).T
    scale = errors.mean()  # statsmodels' tolerance is absolute, so it needs values near 1
    result = combine_effects(means / scale, (errors / scale) ** 2, method_re="iterated", use_t=True)
    error = max(result.sd_eff_w_re, result.sd_eff_w_re_hksj)
    return Estimate(float(scale * result.mean_effect_re), float(scale * error), len(units) - 1)


def _unit(experiment: PairedExperiment) -> object:
    if not experiment.by_seed:
        return experiment.source, experiment.model
    return _model(experiment), min(experiment.by_seed)


def _model(experiment: PairedExperiment) -> object:
    if not experiment.by_seed:
        return experiment.source, experiment.model
    setup = _setup(experiment)
    return setup.layers, setup.width, setup.sequence_length, setup.optimizer


def _merged(experiments: Sequence[PairedExperiment]) -> Estimate:
    if len(experiments) == 1:
        return experiments[0].estimate
    return merged_by_seed([experiment.by_seed for experiment in experiments])


def _setup(experiment: PairedExperiment) -> Setup:
    assert experiment.setup is not None
    return experiment.setup


def _on_score(text: str, paper: str, measure: str) -> Claim:
    return Claim(text, paper, "raf", "gelu", measure, (BERT,), "higher")


def _on_rank(activation: str, side: str) -> Claim:
    text = f"{spelled(activation)}'s {side} projections have a higher rank than GELU's"
    return Claim(text, "higher", activation, "gelu", f"rank of the {side} matrices", better="higher")


RAF_IN_BERTS = Claim("RAF gives a BERT a lower loss than GELU", "lower", "raf", "gelu", kinds=(BERT,))
POLY_NORM = Claim("PolyNorm has a lower loss than SwiGLU", "−0.019", "poly_norm", "swiglu")
POLY_RELU = Claim("PolyReLU has a lower loss than SwiGLU", "−0.012", "poly_relu", "swiglu")
ON_GLUE = _on_score("RAF scores higher on GLUE with 100 examples", "+5.71", "mean score on 8 tasks, with 100 examples")
RAFT = [
    RAF_IN_BERTS,
    replace(ON_GLUE, has_one_model=True),
    _on_score("RAF scores higher on GLUE with all examples", "–", f"mean {ON_SENSITIVE_TASKS}, with all examples"),
    _on_score("RAF scores higher on SQuAD", "+2.05", "score on squad, with all examples"),
]
POLYCOM_ON_LOSS = [
    POLY_NORM,
    POLY_RELU,
    Claim("PolyNorm has a lower loss than GELU", "−0.037", "poly_norm", "gelu"),
    Claim("PolyReLU has a lower loss than GELU", "−0.031", "poly_relu", "gelu"),
    replace(POLY_NORM, text="PolyNorm beats SwiGLU in a mixture of experts", paper="−0.014", kinds=(MIXTURE,)),
]
POLYCOM_ON_ORDER = [
    Claim("PolyReLU of order 3 beats order 2", "chooses 3", "poly_relu", "poly_relu (order=2)"),
    Claim("Order 4 is worse than order 3", "chooses 3", "poly_relu (order=4)", "poly_relu", better="higher"),
]
POLYCOM_ON_REPRESENTATIONS = [
    *(_on_rank(name, side) for name in ("poly_norm", "poly_relu") for side in ("up", "down")),
    *(
        Claim(f"{spelled(name)}'s layers are less similar than SwiGLU's", "lower", name, "swiglu", SIMILARITY)
        for name in ("poly_norm", "poly_relu")
    ),
]
IN_GPTS = [
    Claim(spelled(f"{name} minus {baseline}"), "", name, baseline)
    for name, baseline in [
        *((name, "gelu") for name in ("poly_norm", "raf", "swiglu")),
        *(("poly_norm", baseline) for baseline in ("swiglu", "raf")),
    ]
]
IN_FIGURE = {"RAF − GELU\nin BERTs": RAF_IN_BERTS, "PolyNorm\n− SwiGLU": POLY_NORM, "PolyReLU\n− SwiGLU": POLY_RELU}
RULES = {  # row label -> the minimum tokens per parameter and steps of a long experiment
    f"{LONG_TOKENS} tokens per parameter and {LONG_STEPS:,} steps (our definition)": (LONG_TOKENS, LONG_STEPS),
    f"{LONG_TOKENS} tokens per parameter": (LONG_TOKENS, 0),
    "2,800 steps": (0, 2800),
}


def tables() -> dict[str, str]:
    """Returns the Markdown of each table after its first header cell, keyed by that cell."""
    return {
        "RAFT's claim": _verdicts(RAFT),
        "PolyCom's claim": _verdicts(POLYCOM_ON_LOSS),
        "further claim": _verdicts(POLYCOM_ON_ORDER + POLYCOM_ON_REPRESENTATIONS),
        "Δ loss in GPTs, nats (95% CI)": _by_optimizer(),
        "a long experiment has at least": _by_rule(),
        "RAF minus GELU in a BERT of": _by_model(RAF_IN_BERTS),
    }


def _verdicts(claims: Sequence[Claim]) -> str:
    lines = []
    for claim in claims:
        in_favour = f"{claim.n_in_favour} of {len(claim.pooled_experiments)}"
        parameters = [_setup(experiment).parameters for experiment in claim.pooled_experiments]
        sizes = value_range(parameters, millions).replace(" M to", " to")
        lines.append([claim.text, claim.paper, claim.summary, claim.verdict, in_favour, sizes])
    return markdown(["Δ in the paper", "our Δ (95% CI)", "verdict", "experiments in favour", "parameters"], lines)


def _by_model(claim: Claim) -> str:
    lines = []
    for experiments in claim.by_model.values():
        setup, estimate = _setup(experiments[0]), _merged(experiments)
        model = [f"{millions(setup.parameters)} parameters", setup.optimizer, str(setup.sequence_length)]
        lines.append([*model, claim.cell(estimate), f"{estimate.degrees + 1:g}"])
    return markdown(["optimiser", "context length", "Δ loss (95% CI)", "paired seeds"], lines)


def _by_optimizer() -> str:
    lines = []
    for claim in IN_GPTS:
        parts = [claim, replace(claim, optimizer="AdamW"), replace(claim, optimizer="Muon")]
        cells = [f"{part.cell()}, {part.n_in_favour} of {len(part.pooled_experiments)}" for part in parts]
        lines.append([claim.text, *cells])
    return markdown(["all long experiments", "with AdamW", "with Muon"], lines)


def evidence() -> list[ClaimEvidence]:
    """Returns the data of the README's figure, with which `make reproduce` also compares a user's runs."""
    panels = []
    for title, claim in IN_FIGURE.items():
        others = [experiment for experiment in claim.pooled_experiments if experiment not in claim.size_series]
        dots = [*grouped(others, _model).values(), *([experiment] for experiment in claim.size_series)]
        models = sorted(map(_dot, dots), key=lambda model: model.parameters)
        family = "bert" if BERT in claim.kinds else "gpt"
        panels.append(ClaimEvidence(title, claim.activation, claim.against, family, models, _published(claim)))
    return panels


def _dot(experiments: Sequence[PairedExperiment]) -> Model:
    setup, estimate = _setup(experiments[0]), _merged(experiments)
    interval = estimate.interval()
    assert interval is not None
    mean, low, high = (round(value, 5) for value in (estimate.mean, *interval))
    shape, in_size_series = (setup.layers, setup.width, setup.sequence_length), experiments[0].source in SIZE_STUDIES
    return Model(shape, setup.optimizer.lower(), setup.parameters, mean, (low, high), in_size_series)


def _published(claim: Claim) -> Published | None:
    """Returns the published difference. None for RAFT, which reports a lower loss whose size we could not verify."""
    rows = read_rows("published-long").query("source == 'PolyCom' and activation == @claim.activation")
    return next((Published(int(row.parameters), row.published) for row in rows.itertuples()), None)


def evidence_json() -> str:
    return "[\n" + ",\n".join(json.dumps(panel._asdict(), ensure_ascii=False) for panel in evidence()) + "\n]\n"


def draw() -> None:
    plot_evidence(evidence(), RESULTS.parents[1] / "images" / "evidence.svg")


def _by_rule() -> str:
    """Returns the table of the README's three claims under each definition of a long experiment."""
    lines = []
    for words, (tokens, steps) in RULES.items():
        cells = []
        for claim in IN_FIGURE.values():
            experiments = [experiment for experiment in claim.experiments if experiment.trains_at_least(tokens, steps)]
            cells.append(claim.cell(pool(experiments)))
        lines.append([words, *cells])
    headings = [title.replace("\n", " ") for title in IN_FIGURE]
    return markdown(headings, lines)
