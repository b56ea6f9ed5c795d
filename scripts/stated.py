"""A stated test and the model that it was made in, in the manual's words."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import decoder
import pandas as pd
import raft_tables
from costs import counts_of
from raft_task_tables import TELLING_GAIN
from study_tables import RESULTS, Pair, tested_alone, verdict

from actbench.analysis.labels import MATCHED
from actbench.analysis.layer_shapes import layer_effect
from actbench.analysis.statistics import Difference
from actbench.analysis.verdicts import Policy, in_words
from actbench.report.numbers import difference_cell, fixed

BERT, DECODER, MIXTURE = "BERT", "decoder", "mixture of experts"


class Model(NamedTuple):
    """What a test was made in. `table` is the file of its runs in results/."""

    kind: str
    remark: str
    parameters: float
    tokens_a_parameter: float
    study: str
    table: str
    steps: int = 0

    def test(self, subject: str, result: str, its_verdict: str) -> "Test":
        return Test(subject, result, its_verdict, self)

    def on_loss(self, differences: Mapping[Pair, Difference], subject: str = "{} minus {}") -> Iterator["Test"]:
        for pair, difference in differences.items():
            yield self.test(subject.format(*map(title, pair)), difference_cell(difference), verdict(difference))

    def on_changes(self, changes: Mapping[str, Difference], when: str) -> Iterator["Test"]:
        """Tests of whether a function's difference to GELU is another one here."""
        for name, change in changes.items():
            its_verdict = "changes" if change.is_significant else "inconclusive"
            yield self.test(f"change of {title(name)} minus GELU {when}", difference_cell(change), its_verdict)

    def on_score(self, subject: str, difference: Difference) -> "Test":
        its_verdict = in_words(difference.verdict(Policy(better="higher")))
        return self.test(subject, f"{difference_cell(difference, 1)} points", its_verdict)

    def on_shapes(self, name: str) -> "Test":
        """The test of whether the functions that the study's model of this name has learned differ by layer."""
        effect = layer_effect(raft_tables.learned_curves(self.study, name))
        return self._replace(table=f"{self.study}-curves").test(
            "variance of the shapes between the layers",
            f"{100 * effect.share:.0f} %, p = {effect.p_value:.2g}",
            "differs" if effect.is_significant else "inconclusive",
        )

    def on_pretraining(self, task: str, gain: float) -> "Test":
        """The evidence that a task does not tell a pre-trained model from an untrained one."""
        assert gain < TELLING_GAIN, f"pre-training shows on {task}, so the claim must be tested there"
        return self.test(f"gain of pre-training on {task}", f"{fixed(1, '+')(gain)} points", "does not count")


class Test(NamedTuple):
    """One stated test, in the manual's words."""

    subject: str
    result: str
    verdict: str
    model: Model


def model(kind: str, recipe: str, study: str, *changes: str, remark: str = "", table: str = "") -> Model:
    """A shipped recipe, with the changes that its study makes."""
    counts = counts_of(recipe, *changes)
    tokens_a_parameter = float(f"{counts['tokens'] / counts['parameters']:.2g}")
    return Model(
        kind, remark, counts["parameters"], tokens_a_parameter, study, table or f"{study}-runs", counts["steps"]
    )


def title(label: str) -> str:
    """An activation as its paper spells it, where the manual has a spelling."""
    name, is_matched, _ = label.partition(f" ({MATCHED})")
    return decoder.TITLES.get(name, name) + (" at GELU's scale" if is_matched else "")


def each_alone(losses: pd.DataFrame, *pairs: Pair, margin: float | None = None) -> dict[Pair, Difference]:
    return {pair: tested_alone(losses, *pair, margin) for pair in pairs}


def scores_on(table: str, task: str) -> pd.DataFrame:
    """Percent, with a row for each pre-training seed."""
    return in_percent(pd.read_csv(RESULTS / f"{table}.csv").query("task == @task"))


def in_percent(runs: pd.DataFrame) -> pd.DataFrame:
    """The mean score of each pre-training seed and activation."""
    return 100 * runs.pivot_table(index="pretraining_seed", columns="activation", values="score")
