"""Finds each activation's unscaled and scale-matched comparison among the rows of a trial's study."""

from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from statistics import fmean
from typing import Any

from actbench.activations.base import UNSCALED
from actbench.analysis import trials
from actbench.analysis.exchange import SpeedUp, Worth, token_equivalent
from actbench.analysis.results import Results
from actbench.analysis.rows import Comparison, Observation, finished, runs_of
from actbench.config import Recipe
from actbench.report.answers import difference_facts
from actbench.report.tokens import worth_facts
from actbench.study.graph import Graph
from actbench.study.node import Node
from actbench.trial.request import Trial
from actbench.trial.scales import Scaled, placed


@dataclass(frozen=True, kw_only=True)
class Result:
    """An activation in one model, with the study's rows that compare it with the baseline.

    `as_written` compares the two unscaled, and `at_matched_scale` compares them with both scale-matched. They are the
    same row if scale matching changes neither. A row is None if its runs were not trained, and for the baseline.
    """

    model: str
    label: str  # its name in tables
    as_written: Comparison | None
    at_matched_scale: Comparison | None
    worth: Worth | None  # the equivalent of `as_written` in training tokens, if it was measured
    speed_up: SpeedUp | None = None
    scaled: Scaled  # its recipes
    baseline: Scaled
    observations: Sequence[Observation]  # its unscaled runs
    matched_observations: Sequence[Observation]

    @property
    def text(self) -> str:
        """The activation as it was typed."""
        return self.scaled.activation

    @property
    def is_baseline(self) -> bool:
        """Whether this is the baseline's own result, which has no comparisons."""
        return self.scaled is self.baseline

    @property
    def is_rescaled_baseline(self) -> bool:
        """Whether scale matching turns the activation into the baseline."""
        return self.scaled.same_as is self.baseline

    @property
    def comparisons(self) -> list[Comparison]:
        """The rows that exist, the unscaled one first."""
        return [each for each in (self.as_written, self.at_matched_scale) if each is not None]

    @property
    def deciding(self) -> Comparison | None:
        """The row whose verdict stands: the scale-matched one, unless scale matching may have weakened the baseline."""
        if self.as_written is None or self.at_matched_scale is None:
            return self.as_written
        return trials.deciding(self.as_written, self.at_matched_scale, self.baseline.scale != UNSCALED)

    @property
    def standing(self) -> str:
        """The verdict of the deciding row, such as "better". A rescaled baseline is "level" (equivalent)."""
        if self.is_baseline or self.is_rescaled_baseline:
            return "baseline" if self.is_baseline else "level"
        return self.deciding.verdict if self.deciding else "no verdict"

    @property
    def wins(self) -> bool:
        """Whether the activation has a gain that may exceed the margin, and that persists when scale-matched."""
        return self.at_matched_scale is not None and self.deciding is not None and trials.is_gain(self.deciding)

    @property
    def is_hopeless(self) -> bool:
        """Whether the activation has failed, or is too far behind to catch up, at every scale that was trained."""
        return all(map(trials.is_hopeless, self.comparisons))

    def facts(self) -> dict[str, Any]:
        """Returns the row of `actbench try --json`. All keys but `matched` describe the unscaled activation."""
        runs, scale = runs_of(self.observations), self.scaled.scale
        facts: dict[str, Any] = {"model": self.model, "activation": self.label, "seeds": len(runs)}
        if runs:
            optimizer = runs[0].recipe.optimizer
            facts |= {"loss": fmean(each.value for each in finished(self.observations))}
            facts |= {"tokens": runs[0].summary["tokens"], "parameters": runs[0].info["model"]["parameters"]}
            facts |= {"optimizer": optimizer.kind, "lr": optimizer.lr}
        facts |= _side_facts(self.as_written, self.observations, "baseline" if self.is_baseline else "no verdict")
        matched = _side_facts(self.at_matched_scale, self.matched_observations, "not shown")
        if self.is_baseline or self.is_rescaled_baseline:
            matched |= {"difference": 0.0, "interval": (0.0, 0.0), "verdict": "level"}
        facts["matched"] = {"input_scale": scale.input, "output_scale": scale.output, **matched}
        facts["effective_speed_up"] = asdict(self.speed_up) if self.speed_up else None
        return facts | {"worth": worth_facts(self.worth) if self.worth else None}


def _side_facts(comparison: Comparison | None, observations: Sequence[Observation], default: str) -> dict[str, Any]:
    """Returns the JSON keys of one scale. `default` is the verdict if there is no comparison."""
    absent = {"difference": None, "interval": None, "p": None, "verdict": default, "below_margin": False, "reason": ""}
    facts = difference_facts(comparison) if comparison else absent
    return {**facts, "runs": [run.id for run in runs_of(observations)]}


def nodes_of(study: Graph, recipes: Iterable[Recipe]) -> list[Node]:
    """Returns the study's nodes for these recipes, with all seeds."""
    wanted = [(recipe.name, placed(recipe)) for recipe in recipes]
    return [node for node in study.nodes if (node.model, placed(node.plan.recipe)) in wanted]


def results_of(trial: Trial, study: Graph, rows: Results | None) -> list[Result]:
    """Returns a result for each model and activation with runs in `rows`. A model's baseline comes first."""
    if rows is None:
        return []
    losses = [each for each in rows.observations if each.setup.is_pretraining]
    by_run = {each.run.id: each for each in losses if each.run}
    by_sides = {(row.setup, row.activation, row.against): row for row in rows.pretraining}

    def observed(recipe: Recipe) -> list[Observation]:
        return [by_run[node.run.id] for node in nodes_of(study, [recipe]) if node.run.id in by_run]

    def compared(side: Sequence[Observation], other: Sequence[Observation]) -> Comparison | None:
        return by_sides.get((side[0].setup, side[0].activation, other[0].activation)) if side and other else None

    results = []
    for of_model in trial.scaled:
        baseline = of_model[0]
        unscaled_baseline, matched_baseline = observed(baseline.written), observed(baseline.trained)
        for each in of_model:
            unscaled, matched = observed(each.written), observed(each.trained)
            if not unscaled:
                continue
            as_written = compared(unscaled, unscaled_baseline)
            result = Result(
                model=each.written.name,
                label=unscaled[0].activation,
                as_written=as_written,
                at_matched_scale=compared(matched, matched_baseline),
                worth=token_equivalent(as_written, rows.shorter) if as_written else None,
                speed_up=rows.speed_up(as_written) if as_written else None,
                scaled=each,
                baseline=baseline,
                observations=unscaled,
                matched_observations=matched,
            )
            results.append(result)
    return results
