"""One verdict for each claim, from all of its long tests in evidence.py. Every page of the manual takes it from here.

Tests that share their model, optimiser and seeds are first merged into one unit, seed by seed. statsmodels then pools
the units with random effects (Paule and Mandel). The interval is a t-interval over the units, and is never narrower
than that of Hartung and Knapp.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np
from evidence import LONG_STEPS, LONG_TOKENS, LOSS, ON_TASKS_THAT_COUNT, SHAPES, Test, all_tests
from sources import BERT, DECODER, MIXTURE, Setup
from statsmodels.stats.meta_analysis import combine_effects
from study_tables import RESULTS, at_most, markdown, read_rows

from actbench.analysis.cohorts import grouped
from actbench.analysis.estimates import Estimate, weighted_sum
from actbench.analysis.pooling import merged_by_seed, pooled_verdict
from actbench.analysis.verdicts import Direction, in_words
from actbench.report.evidence import ClaimEvidence, Model, Published
from actbench.report.figures.evidence import plot_evidence
from actbench.report.numbers import fixed, millions, value_range, with_interval
from actbench.report.spelling import spelled

DECODERS = (DECODER, MIXTURE)
SIMILARITY = "similarity of layers"


@dataclass(frozen=True)
class Claim:
    """That `activation` is better than its rival in this measure, in these kinds of model.

    `paper` is the paper's figure. `optimizer` keeps only the tests that used it. `has_one_model` says that all long
    tests differ only in their seeds, so that their plain mean replaces the random effects.
    """

    text: str
    paper: str
    activation: str
    against: str
    measure: str = LOSS
    kinds: tuple[str, ...] = DECODERS
    better: Direction = "lower"
    has_one_model: bool = False
    optimizer: str | None = None

    @cached_property
    def tests(self) -> list[Test]:
        """All of them, the short ones too, from the shortest."""
        about = self.activation, self.against, self.measure
        tests = [test for test in all_tests() if (test.activation, test.against, test.measure) == about]
        tests = [test for test in tests if test.setup and test.setup.kind in self.kinds and not test.remark]
        tests = [test for test in tests if self.optimizer in (None, _setup(test).optimizer)]
        return sorted(tests, key=lambda test: _setup(test).steps)

    @property
    def pooled_tests(self) -> list[Test]:
        return [test for test in self.tests if test.is_long]

    @cached_property
    def estimate(self) -> Estimate:
        tests = self.pooled_tests
        return weighted_sum([(1 / len(tests), test.estimate) for test in tests]) if self.has_one_model else pool(tests)

    @property
    def n_in_favour(self) -> int:
        return sum((test.estimate.mean < 0) == (self.better == "lower") for test in self.pooled_tests)

    @property
    def verdict(self) -> str:
        if all(test.fails_control for test in self.pooled_tests):
            return "no verdict"
        n_pairs = sum(test.pairs for test in self.pooled_tests)
        by_model = [_merged(tests) for tests in self.by_model.values()]
        return in_words(pooled_verdict(self.estimate, by_model, n_pairs, self.better))

    @property
    def by_model(self) -> dict[object, list[Test]]:
        """The pooled tests of each model and optimiser, from the smallest."""
        return grouped(sorted(self.pooled_tests, key=lambda test: _setup(test).parameters), _model)

    @property
    def summary(self) -> str:
        """The pooled difference or, where the models disagree, the range of theirs."""
        if self.verdict != "depends on the set-up":
            return self.cell()
        return value_range([_merged(tests).mean for tests in self.by_model.values()], fixed(3, "+"))

    def cell(self, estimate: Estimate | None = None) -> str:
        """The pooled difference, or another, with its interval."""
        estimate = estimate or self.estimate
        digits = 1 if "score" in self.measure else 2 if "rank" in self.measure else 3
        cell = with_interval(estimate.mean, estimate.interval(), digits, "+")
        return at_most(cell, digits + 1)


def pool(tests: Sequence[Test]) -> Estimate:
    """The mean difference over set-ups like these."""
    units = [_merged(alike) for alike in grouped(tests, _unit).values()]
    if len(units) == 1:
        return units[0]
    means, errors = np.array([(unit.mean, unit.error) for unit in units], dtype=float).T
    scale = errors.mean()  # the library's tolerance is absolute, and suits numbers near 1
    result = combine_effects(means / scale, (errors / scale) ** 2, method_re="iterated", use_t=True)
    error = max(result.sd_eff_w_re, result.sd_eff_w_re_hksj)
    return Estimate(float(scale * result.mean_effect_re), float(scale * error), len(units) - 1)


def _unit(test: Test) -> object:
    if not test.by_seed:
        return test.source, test.model
    return _model(test), min(test.by_seed)


def _model(test: Test) -> object:
    if not test.by_seed:
        return test.source, test.model
    setup = _setup(test)
    return setup.layers, setup.width, setup.sequence_length, setup.optimizer


def _merged(tests: Sequence[Test]) -> Estimate:
    if len(tests) == 1:
        return tests[0].estimate
    return merged_by_seed([test.by_seed for test in tests])


def _setup(test: Test) -> Setup:
    assert test.setup is not None
    return test.setup


def _on_score(text: str, paper: str, activation: str, measure: str) -> Claim:
    is_raft = activation == "raf"
    rival, kinds = ("gelu", (BERT,)) if is_raft else ("swiglu", DECODERS)
    return Claim(text, paper, activation, rival, measure, kinds, "higher")


def _on_rank(activation: str, side: str) -> Claim:
    text = f"{spelled(activation)}'s {side} matrices have a higher rank than GELU's"
    return Claim(text, "higher", activation, "gelu", f"rank of the {side} matrices", better="higher")


RAF_IN_BERTS = Claim("RAF gives a BERT a lower loss than GELU", "lower", "raf", "gelu", kinds=(BERT,))
POLY_NORM = Claim("PolyNorm has a lower loss than SwiGLU", "−0.019", "poly_norm", "swiglu")
POLY_RELU = Claim("PolyReLU has a lower loss than SwiGLU", "−0.012", "poly_relu", "swiglu")
ON_GLUE = _on_score(
    "RAF scores higher on GLUE with 100 examples", "+5.71", "raf", "mean score on 8 tasks, with 100 examples"
)
RAFT = [
    RAF_IN_BERTS,
    replace(ON_GLUE, has_one_model=True),
    _on_score("and with all examples", "–", "raf", f"mean {ON_TASKS_THAT_COUNT}, with all examples"),
    _on_score("RAF scores higher on SQuAD", "+2.05", "raf", "score on squad, with all examples"),
]
POLYCOM = [
    POLY_NORM,
    POLY_RELU,
    Claim("PolyNorm has a lower loss than GELU", "−0.037", "poly_norm", "gelu"),
    Claim("PolyReLU has a lower loss than GELU", "−0.031", "poly_relu", "gelu"),
    replace(POLY_NORM, text="PolyNorm beats SwiGLU in a mixture of experts", paper="−0.014", kinds=(MIXTURE,)),
    replace(POLY_NORM, text="PolyNorm beats SwiGLU on other texts", paper="lower", measure="mean loss on 3 texts"),
    Claim("PolyReLU of order 3 beats order 2", "chooses 3", "poly_relu", "poly_relu (order=2)"),
    Claim("and order 4 is worse than 3", "chooses 3", "poly_relu (order=4)", "poly_relu", better="higher"),
    _on_score("PolyNorm beats SwiGLU on SciQ", "+1.10", "poly_norm", "score on sciq"),
    _on_score("PolyReLU beats SwiGLU on SciQ", "+1.50", "poly_relu", "score on sciq"),
    _on_score("PolyNorm beats SwiGLU on ARC-Easy", "+3.07", "poly_norm", "score on arc_easy"),
    _on_score("PolyReLU beats SwiGLU on ARC-Easy", "+0.92", "poly_relu", "score on arc_easy"),
    _on_score("PolyNorm beats SwiGLU on PIQA", "+0.54", "poly_norm", "score on piqa"),
    _on_score("PolyReLU beats SwiGLU on PIQA", "+1.68", "poly_relu", "score on piqa"),
    *(_on_rank(name, side) for name in ("poly_norm", "poly_relu") for side in ("up", "down")),
    *(
        Claim(f"{spelled(name)}'s layers are less similar than SwiGLU's", "lower", name, "swiglu", SIMILARITY)
        for name in ("poly_norm", "poly_relu")
    ),
]
IN_DECODERS = [
    Claim(spelled(f"{name} minus {rival}"), "", name, rival)
    for name, rival in [
        *((name, "gelu") for name in ("poly_norm", "raf", "swiglu")),
        *(("poly_norm", rival) for rival in ("swiglu", "raf")),
    ]
]
IN_FIGURE = {"RAF − GELU\nin BERTs": RAF_IN_BERTS, "PolyNorm\n− SwiGLU": POLY_NORM, "PolyReLU\n− SwiGLU": POLY_RELU}
RULES = {  # the least tokens a parameter and steps of a long test, by the table's words
    f"{LONG_TOKENS} tokens a parameter and {LONG_STEPS:,} steps (our rule)": (LONG_TOKENS, LONG_STEPS),
    f"{LONG_TOKENS} tokens a parameter": (LONG_TOKENS, 0),
    "2,800 steps": (0, 2800),
}


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {
        "RAFT's claim": _verdicts(RAFT),
        "PolyCom's claim": _verdicts(POLYCOM),
        "in decoders, nats [95 %]": _by_optimizer(),
        "shapes of": _shapes(),
        "RAF minus GELU in a BERT of": _by_model(RAF_IN_BERTS),
    }


def _verdicts(claims: Sequence[Claim]) -> str:
    lines = []
    for claim in claims:
        in_favour = f"{claim.n_in_favour} of {len(claim.pooled_tests)}"
        sizes = value_range([_setup(test).parameters for test in claim.pooled_tests], millions).replace(" M to", " to")
        lines.append([claim.text, claim.paper, claim.summary, claim.verdict, in_favour, sizes])
    return markdown(["the paper", "ours [95 %]", "verdict", "tests in favour", "parameters"], lines)


def _by_model(claim: Claim) -> str:
    lines = []
    for tests in claim.by_model.values():
        setup, estimate = _setup(tests[0]), _merged(tests)
        model = [f"{millions(setup.parameters)} parameters", setup.optimizer, str(setup.sequence_length)]
        lines.append([*model, claim.cell(estimate), f"{estimate.degrees + 1:g}"])
    return markdown(["optimiser", "context", "Δ loss (95% CI)", "pairs"], lines)


def _by_optimizer() -> str:
    lines = []
    for claim in IN_DECODERS:
        parts = [claim, replace(claim, optimizer="AdamW"), replace(claim, optimizer="Muon")]
        cells = [f"{part.cell()}, {part.n_in_favour} of {len(part.pooled_tests)}" for part in parts]
        lines.append([claim.text, *cells])
    return markdown(["all long tests", "with AdamW", "with Muon"], lines)


def _shapes() -> str:
    lines = []
    for test in all_tests():
        if test.measure == SHAPES and test.is_long:
            model = f"{_setup(test).kind} of {millions(_setup(test).parameters)}, `{test.source}`"
            lines.append([spelled(test.activation), model, f"{100 * test.estimate.mean:.0f} %", f"{test.p_value:.2g}"])
    return markdown(["in", "variance between the layers", "p"], lines)


def evidence() -> list[ClaimEvidence]:
    """What the README's figure shows, and what `make reproduce` holds a reader's runs against."""
    panels = []
    for title, claim in IN_FIGURE.items():
        models = []
        for tests in claim.by_model.values():
            setup, estimate = _setup(tests[0]), _merged(tests)
            interval = estimate.interval()
            assert interval is not None
            mean, low, high = (round(value, 5) for value in (estimate.mean, *interval))
            shape = setup.layers, setup.width, setup.sequence_length
            models.append(Model(shape, setup.optimizer.lower(), setup.parameters, mean, (low, high)))
        family = "bert" if BERT in claim.kinds else "gpt"
        panels.append(ClaimEvidence(title, claim.activation, claim.against, family, models, _published(claim)))
    return panels


def _published(claim: Claim) -> Published | None:
    """RAFT's paper says that RAF's loss is lower, but we could not verify by how much."""
    rows = read_rows("published-long").query("source == 'PolyCom' and activation == @claim.activation")
    return next((Published(int(row.parameters), row.published) for row in rows.itertuples()), None)


def evidence_json() -> str:
    return "[\n" + ",\n".join(json.dumps(panel._asdict(), ensure_ascii=False) for panel in evidence()) + "\n]\n"


def draw() -> None:
    plot_evidence(evidence(), [], RESULTS.parents[1] / "images" / "evidence.svg")


def page() -> str:
    """docs/reference/tests.md."""
    parts = [INTRODUCTION.format(count=len(all_tests()), tokens=LONG_TOKENS, steps=LONG_STEPS), _by_rule()]
    claims = {(claim.activation, claim.against, claim.measure, claim.kinds): claim for claim in IN_DECODERS}
    claims |= {(claim.activation, claim.against, claim.measure, claim.kinds): claim for claim in RAFT + POLYCOM}
    for claim in claims.values():
        if len(claim.pooled_tests) > 1:
            parts += [f"## {claim.text}\n", f"Pooled: {claim.summary}.\n", _tests_of(claim)]
    return "\n".join(parts)


def _by_rule() -> str:
    """The README's three claims under other rules for a long test."""
    lines = []
    for words, (tokens, steps) in RULES.items():
        cells = []
        for claim in IN_FIGURE.values():
            tests = [test for test in claim.tests if test.trains_at_least(tokens, steps)]
            cells.append(claim.cell(pool(tests)))
        lines.append([words, *cells])
    headings = [title.replace("\n", " ") for title in IN_FIGURE]
    return f"| a long test has at least {markdown(headings, lines)}"


def _tests_of(claim: Claim) -> str:
    lines = []
    for test in reversed(claim.tests):
        setup, is_pooled = _setup(test), test in claim.pooled_tests
        model = f"{setup.kind} of {millions(setup.parameters)}, {setup.optimizer}, {setup.start} start"
        lengths = [f"{number:,g}" for number in (setup.steps, setup.tokens_a_parameter, setup.sequence_length)]
        cell = f"**{claim.cell(test.estimate)}**" if is_pooled else claim.cell(test.estimate)
        lines.append([cell, str(test.pairs), model, *lengths, f"`{test.source}`"])
    headings = ["pairs", "model", "steps", "tokens a parameter", "sequences of", "source"]
    return f"| difference [95 %] {markdown(headings, lines)}"


INTRODUCTION = """# All our tests

<!-- Written by `make docs` from the rows in docs/results/record/. Change scripts/pooled.py, not this page. -->

[One file](../results/tests.csv) has our {count:,} tests, whichever way they fell. A test is one activation against \
another, in one model and one measure, paired by seed. Its row has the set-up, the difference, its standard error and \
the runs. This page lists those behind each verdict that rests on several.

## How a verdict is drawn

A test is *long* if it trains on at least {tokens} tokens a parameter, and for at least {steps:,} steps. A claim's \
verdict comes from its long tests, which are bold below. Both long tests on GLUE with 100 examples have \
one model, so their plain mean is tested.

Tests with the same model, optimiser and seeds are first averaged into one unit, seed by seed. The units are then \
pooled with random effects (Paule and Mandel, by statsmodels), and get a t-interval. A claim is *supported* or \
*refuted* if that interval excludes zero. If two models show significant effects of opposite sign, the verdict is \
*depends on the set-up*, and we give the range over the models instead of their mean.

- **The set-ups are no random sample.** Optimiser, start, size and text change together, and some models recur. So an \
interval describes models like ours, and is no forecast for another.
- **We chose the rule for *long* after we knew the results.** [Other rules](#other-rules-for-long) move the \
README's three figures, but none of their verdicts.
- **No interval is corrected** for the number of claims or tests. A study's own report corrects its tests together, \
and so may have wider ones.
- **Not pooled** are BERTs that [may stall](../results/raft.md#a-bert-that-stalls), and a few other tests whose row \
says why.
- **Not in the file** are runs that only tuned a rate or chose a recipe, the tests of [attention](../attention.md) and \
of [unequal budgets](../try.md#what-a-gain-is-worth), and fine-tunings of a single pair of stalled BERTs.
- Of three small studies, only [the results](../results/record/without-runs.csv) are kept, and not their runs.

A *plain* start has the usual random weights. A *quiet* one has output matrices of zero, and attention that prefers \
recent tokens. A *local* one is [its counterpart in a BERT](../recipes.md#attention-that-starts-local).

Losses are in nats, and scores in points. Each source is [a study](studies.md), or a variant of one. Where all pairs \
share their draws of examples, and the draws vary more, the column *pairs* counts the draws.

## Other rules for long
"""
