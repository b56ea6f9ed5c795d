"""Comparisons of plain numbers, and the reports of fake runs."""

from datetime import UTC, datetime

from actbench.analysis.compare import compare
from actbench.analysis.plan import Claim, Statement, StudyPlan
from actbench.analysis.results import compare_runs
from actbench.analysis.rows import Comparison, Observation, Setup
from actbench.analysis.verdicts import MARGIN
from actbench.report.claims import judged_claims
from actbench.report.ending import ending
from actbench.report.page import write_report

SETUP = Setup("model")


def family_of(*differences, margin=MARGIN):
    """One family of comparisons with a baseline of 0. Each argument has one activation's value for every seed."""
    sides = {"base": [0.0] * max(map(len, differences)), **{f"f{i}": each for i, each in enumerate(differences)}}
    observations = [
        Observation(setup=SETUP, activation=label, seed=seed, value=float(value))
        for label, values in sides.items()
        for seed, value in enumerate(values)
    ]
    return compare(observations, [Comparison(SETUP, label, "base") for label in sides if label != "base"], margin)


def comparison_of(differences, margin=MARGIN):
    return family_of(differences, margin=margin)[0]


def preregistered(*claims, **more):
    """A study's plan whose claims, given by their keys, were stated before its runs."""
    claims = tuple(Claim(**{"text": "A claim.", **keys}) for keys in claims)
    statement = Statement(time=datetime.now(UTC), finished=0, baseline="gelu", claims=claims)
    return StudyPlan(claims=claims, statements=(statement,), **more)


def judged(runs, baseline="gelu", comparisons=(), **claim):
    """The verdict on a claim that was stated after the runs."""
    plan = StudyPlan(claims=(Claim(**{"text": "A claim.", "activation": "raf", **claim}),), comparisons=comparisons)
    return judged_claims(compare_runs(runs, baseline, plan))[0]


def found(runs, name):
    """The label that `name` stands for among the runs of one model."""
    (label,) = compare_runs(runs, name).baselines.values()
    return label


def screen(results, width=500):
    """What a study prints at its end."""
    return "\n".join(table.to_text(width) for table in ending(results))


def reported(folder, runs, plan=None, baseline="gelu", chosen=(), tuning_runs=()):
    """Writes the report of the runs, and returns their results."""
    results = compare_runs(runs, baseline, plan or StudyPlan(title="Title"), chosen, tuning_runs)
    write_report(folder, results)
    return results
