"""Judges a study of pre-trained models from the rows that collect.py has written, as its report does from the runs.

Its claims must have been stated before the runs, and name their model, and their activations as the rows do.
"""

from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pandas as pd
from study_tables import RESULTS, Pair

from actbench.analysis.claims import Claim, Finding, from_margin, on_difference
from actbench.analysis.controls import ControlTest
from actbench.analysis.quantities import MAIN, Quantity
from actbench.analysis.statistics import Difference, corrected
from actbench.analysis.suites import TEXTS, ZERO_SHOT
from actbench.analysis.task_means import Results, mean_difference
from actbench.analysis.verdicts import NO_VERDICT
from actbench.report.short_runs import Training
from actbench.report.tables.by_task import TaskRow
from actbench.study import load_study


class Measure(NamedTuple):
    """What is compared, with a claim's keys."""

    model: str
    quantity: Quantity = "loss"
    task: str | None = None


def measure_of(claim: Claim) -> Measure:
    assert claim.model is not None
    return Measure(claim.model, claim.quantity, claim.task)


class Collected:
    """A study file, and the rows of FILE-runs.csv and FILE-follow-ups.csv in `folder`."""

    def __init__(self, file: Path, folder: Path = RESULTS):
        loaded = load_study(file)
        self.study, self.jobs = loaded.study, loaded.jobs
        self.runs = pd.read_csv(folder / f"{file.stem}-runs.csv")
        assert not self.runs.duplicated(["model", "activation", "seed"]).any(), "a recipe or its text has changed"
        self.follow_ups = pd.DataFrame()
        if any(job.follow_ups for job in self.jobs):
            rows = pd.read_csv(folder / f"{file.stem}-follow-ups.csv").rename(columns={"pretraining_seed": "seed"})
            assert rows.groupby(["model", "task"])["data"].nunique().max() == 1, "a task's or a text's data has changed"
            self.follow_ups = rows

    def tasks(self, measure: Measure) -> list[str]:
        """The tasks that the study plans for a mean. Any other measure is its own only task."""
        if measure.task not in (TEXTS, ZERO_SHOT):
            return [measure.task or measure.quantity]
        follow_ups = [each for job in self.jobs if job.recipe.name == measure.model for each in job.follow_ups]
        return sorted({task for each in follow_ups if each.suite == measure.task for task in each.task_names})

    def results(self, measure: Measure, activation: str) -> Results:
        """A model that was trained again, after its folder was lost, still counts as one seed."""
        rows, column = self.follow_ups, str(measure.quantity)
        if measure == Measure(measure.model):
            rows, column = self.runs, "validation_loss"
        if column not in rows:
            return {}
        rows = rows[(rows["model"] == measure.model) & (rows["activation"] == activation)].dropna(subset=column)
        if measure.task is None:
            rows = rows.assign(task=measure.quantity)
        results: dict[str, dict[tuple[int, int], float]] = {}
        for (task, seed), value in rows.groupby(["task", "seed"])[column].mean().items():
            results.setdefault(task, {})[seed, 0] = 100 * value if column == "score" else value
        return results

    def pairs(self, model: str) -> list[Pair]:
        """Each activation with the baseline, and then the study's further comparisons."""
        labels, baseline = set(self.runs[self.runs["model"] == model]["activation"]), self.study.baseline_of(model)
        stated = [(pair.activation, pair.against) for pair in self.study.comparisons]
        return [(label, baseline) for label in sorted(labels - {baseline})] + list(filter(labels.issuperset, stated))

    def pair_of(self, claim: Claim) -> Pair:
        return claim.activation, claim.against or self.study.baseline_of(claim.model)

    def differences(self, measure: Measure) -> dict[Pair, Difference]:
        """Each pair's difference, corrected as `Family.questions` has it."""
        tests = {}
        for each in self._corrected_together(measure):
            for pair in self.pairs(measure.model):
                treatment, rival = (self.results(each, label) for label in pair)
                (tests[each, pair],) = corrected([mean_difference(treatment, rival, self.tasks(each))])
        claimed = {(measure_of(claim), self.pair_of(claim)) for claim in self.study.all_claims}
        others = [test for test in tests if test not in claimed]
        tests.update(zip(others, corrected([tests[test] for test in others]), strict=True))
        margin = self.study.margin if measure.quantity == "loss" else None
        return {pair: replace(tests[measure, pair], margin=margin) for pair in self.pairs(measure.model)}

    def _corrected_together(self, measure: Measure) -> list[Measure]:
        def of_tasks(quantity: Quantity, kind: str) -> list[Measure]:
            mean = Measure(measure.model, quantity, kind)
            return [mean._replace(task=task) for task in self.tasks(mean)]

        if measure.task in (TEXTS, ZERO_SHOT):
            return [measure]
        if measure.quantity in MAIN:
            return [Measure(measure.model), *of_tasks("loss", TEXTS), *of_tasks("score", ZERO_SHOT)]
        return of_tasks(measure.quantity, ZERO_SHOT) if measure.task else [measure]

    def control(self, measure: Measure) -> ControlTest | None:
        control, baseline = self.study.controls.get(measure.model), self.study.baseline_of(measure.model)
        if control is None:
            return None
        shorter, whole = self.results(measure._replace(model=control), baseline), self.results(measure, baseline)
        return ControlTest(control, measure.quantity, mean_difference(shorter, whole, self.tasks(measure)))

    def finding(self, claim: Claim) -> Finding:
        measure = measure_of(claim)
        difference = self.differences(measure)[self.pair_of(claim)]
        estimate = from_margin(claim, difference.estimate)
        test = estimate.p_value, estimate.interval()
        return on_difference(claim, measure.model, difference, test, self.control(measure))

    def training(self, claim: Claim) -> Training:
        run = self.runs[(self.runs["model"] == claim.model) & (self.runs["activation"] == claim.activation)].iloc[0]
        return Training(int(run["parameters"]), int(run["steps"]))

    def task_rows(self, measure: Measure) -> list[TaskRow]:
        """The rows for `task_table`: the baseline, the other activations, and the control."""
        baseline, control = self.study.baseline_of(measure.model), self.control(measure)
        withheld = NO_VERDICT if control and not control.is_passed else ""
        rows = [TaskRow(baseline, self.results(measure, baseline))]
        for (label, rival), difference in self.differences(measure).items():
            if rival == baseline:
                rows.append(TaskRow(label, self.results(measure, label), difference, withheld=withheld))
        if control:
            results = self.results(measure._replace(model=control.model), baseline)
            rows.append(TaskRow(control.model, results, control.difference))
        return rows
