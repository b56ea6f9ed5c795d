"""The table of all our experiments, the verdicts that are pooled from it, and the README's findings."""

import re
from dataclasses import replace

import evidence
import numpy as np
import pooled
import pytest
from scipy import optimize
from sources import SOURCES, setup_of
from study_tables import RESULTS

from actbench.analysis.estimates import paired
from support.paths import ROOT


def made_up(first_seed, differences):
    by_seed = dict(enumerate(differences, start=first_seed))
    where = "study", "model", setup_of("femto/gpt-lasting"), "text"
    return evidence.PairedExperiment(
        "raf", "gelu", evidence.LOSS, paired(differences), len(differences), *where, by_seed=by_seed
    )


def test_pooling_is_that_of_paule_and_mandel():
    noise = np.array([1, -1, 2, -2, 0.5, -0.5]) / 1000
    effects = [-0.02, -0.004, 0.003, -0.01]
    experiments = [made_up(10 * i, list(effect + i * noise)) for i, effect in enumerate(effects, start=1)]
    means, errors = np.array([(experiment.estimate.mean, experiment.estimate.error) for experiment in experiments]).T

    def excess(tau):
        weights = 1 / (errors**2 + tau**2)
        return weights @ (means - np.average(means, weights=weights)) ** 2 - (len(experiments) - 1)

    weights = 1 / (errors**2 + optimize.brentq(excess, 0, 1) ** 2)
    estimate = pooled.pool(experiments)
    expected = np.average(means, weights=weights), weights.sum() ** -0.5, 3
    assert (estimate.mean, estimate.error, estimate.degrees) == pytest.approx(expected, rel=1e-3)


def test_a_repeat_on_the_same_seeds_adds_no_certainty():
    experiment = made_up(0, [-0.01, -0.02, 0.0, -0.03, 0.01, -0.01])
    assert pooled.pool([experiment, replace(experiment, source="another")]) == experiment.estimate


@pytest.mark.slow
def test_every_file_of_paired_runs_is_in_the_table():
    in_table = {experiment.source for experiment in evidence.all_experiments()}
    in_table |= {name for source in SOURCES for name in source.more}
    files = {path.name.removesuffix("-runs.csv") for path in RESULTS.glob("*-runs.csv")}
    one_activation = {"bert-pairs", "copying", "copying-apart", "polycom-instruments", "raft-instruments"}
    one_activation |= {"bert-pairs-built-in"}
    settings = {"ladder-rates", "polycom-rates", "polynorm-settings", "polynorm-rates", "raft-sizes-decay"}
    settings |= {"polycom-sizes-check", "raft-sizes-check"}
    same_runs = {"findings-epyc", "findings-python-3.14"}  # the seeds of `findings`, in another environment
    # The first two compare token budgets and kinds of attention. The last two are read under other names.
    others = {"exchange-check", "rebased", "raft-local-finetuning", "without"}
    assert files - in_table == one_activation | settings | same_runs | others


@pytest.mark.slow
def test_the_readmes_findings_are_the_pooled_ones():
    findings = re.findall(r"^- \*\*\[(?:RAF|Poly\w+)\].*", (ROOT / "README.md").read_text("utf-8"), re.MULTILINE)
    for sentence, claim, panel in zip(findings, pooled.IN_FIGURE.values(), pooled.evidence(), strict=True):
        in_figure = [f"{abs(model.mean):.3f}" for model in panel.models]
        means = [model.mean for model in panel.models]
        numbers = re.findall(r"\d\.\d{3}", sentence)
        if claim.verdict == "supported":
            assert numbers == [f"{abs(claim.estimate.mean):.3f}", in_figure[-1]]  # the mean, and the largest model
        else:
            assert numbers == [f"{-min(means):.3f}", f"{max(means):.3f}"]
        assert ("no gain" in sentence) == (claim.verdict == "inconclusive")
        assert ("in every" in sentence) == (max(means) < 0)
