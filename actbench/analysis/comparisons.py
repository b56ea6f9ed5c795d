"""Compares every finished run with its cohort's baseline, and any additional pairs that a study lists."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from actbench.analysis.cohorts import ANALYSIS, TUNE, Cohort, SeedKey, Variant, cohorts, grouped
from actbench.analysis.statistics import Difference, Spread, holm, mean_by_pretraining, paired_difference, spread
from actbench.config.section import Section
from actbench.store import Run


class Stated(Section):
    """An additional pair of activations that a study compares, each given by its label or name."""

    activation: str
    against: str


@dataclass(frozen=True)
class Comparison:
    """A variant compared with `partner`, which is the cohort's baseline unless `against` names another variant.

    Results are losses in nats, or a task's headline scores in percent. `difference` is None without a partner.
    """

    cohort: Cohort
    variant: Variant
    is_baseline: bool
    value: Spread
    difference: Difference | None
    partner: Variant | None = None
    against: str = ""

    @property
    def runs(self) -> tuple[str, ...]:
        """The variant's run ids, plus the partner's unless it is the baseline."""
        return (*self.variant.ids, *(self.partner.ids if self.against and self.partner else ()))


@dataclass(frozen=True)
class Family:
    """All comparisons with `baseline`, plus the `stated` pairs; their p-values are adjusted together."""

    baseline: str
    pretraining: tuple[Comparison, ...]
    finetuning: tuple[Comparison, ...]
    transfer: tuple[Comparison, ...]
    evaluation: tuple[Comparison, ...]  # on texts
    zero_shot: tuple[Comparison, ...]
    unfinished: tuple[Run, ...]
    chosen: tuple[str, ...] = ()  # settings chosen by grid search on the selection set
    stated: tuple[tuple[Stated, tuple[Comparison, ...]], ...] = ()  # with a comparison for each cohort that has both
    without_results: tuple[Cohort, ...] = ()  # training cohorts with no finished run

    @property
    def all(self) -> tuple[Comparison, ...]:
        """The comparisons with the baseline, followed by the stated pairs."""
        to_baseline = self.pretraining + self.finetuning + self.transfer + self.evaluation + self.zero_shot
        return to_baseline + tuple(comparison for _, comparisons in self.stated for comparison in comparisons)

    @property
    def on_tasks(self) -> tuple[Comparison, ...]:
        return self.finetuning + self.transfer + self.zero_shot

    @property
    def searched(self) -> bool:
        """Whether any fine-tuning grid search had more than one point."""
        return any(choice.points > 1 for c in self.finetuning for choice in c.variant.choices.values())

    @property
    def tested(self) -> int:
        """How many differences have a p-value."""
        return sum(c.difference is not None and c.difference.p_value is not None for c in self.all)


def compare(runs: Sequence[Run], baseline: str, chosen: Sequence[str] = (), stated: Sequence[Stated] = ()) -> Family:
    """Compares the finished runs within their cohorts, the baseline first.

    Analyses and runs with a non-finite score have no result and are skipped.
    `chosen` are the fine-tuning settings of a grid, see `cohorts`.
    """
    runs = [run for run in runs if run.kind != ANALYSIS]
    finished = cohorts([run for run in runs if run.status == "finished" and has_result(run)], chosen)
    comparable = [cohort for cohort in finished if not cohort.is_import]
    to_baseline = []
    for cohort in comparable:
        partner = cohort.called(baseline)
        variants = sorted(cohort.variants, key=lambda variant: (variant is not partner, variant.label))
        to_baseline += [_compare(cohort, variant, partner) for variant in variants]
    others = [[c for cohort in comparable if (c := _stated(cohort, pair, baseline))] for pair in stated]
    unadjusted = [*to_baseline, *(comparison for comparisons in others for comparison in comparisons)]
    p_values = holm([c.difference.p_value if c.difference else None for c in unadjusted])
    adjusted = iter(
        replace(c, difference=replace(c.difference, holm_p=p)) if c.difference else c
        for c, p in zip(unadjusted, p_values, strict=True)
    )
    by_measure = grouped([next(adjusted) for _ in to_baseline], lambda comparison: comparison.cohort.measure)
    trainings = [run for run in runs if run.kind in ("pretrain", "finetune")]
    begun = cohorts(trainings, chosen) if any(run.manifest is None for run in trainings) else []
    return Family(
        baseline,
        pretraining=tuple(by_measure.get("pretrain", ())),
        finetuning=tuple(by_measure.get("finetune", ())),
        transfer=tuple(by_measure.get("transfer", ())),
        evaluation=tuple(by_measure.get("evaluate", ())),
        zero_shot=tuple(by_measure.get("zero-shot", ())),
        unfinished=tuple(run for run in runs if run.status != "finished"),
        chosen=tuple(key for key in chosen if "." not in key),
        stated=tuple((pair, tuple(next(adjusted) for _ in group)) for pair, group in zip(stated, others, strict=True)),
        without_results=tuple(cohort for cohort in begun if not any(map(_has_finished_run, cohort.variants))),
    )


def _has_finished_run(variant: Variant) -> bool:
    return any(run.manifest for run in (*variant.runs.values(), *variant.repeats))


def results(variant: Variant) -> dict[SeedKey, float]:
    """Returns the result of each of a variant's runs, by its seeds."""
    return {seeds: result_of(run) for seeds, run in variant.runs.items()}


def has_result(run: Run) -> bool:
    """Whether a finished run's result is finite."""
    return "task" not in run.info or run.summary["headline"]["value"] is not None


def result_of(run: Run) -> float:
    """Returns a finished run's headline score in percent or, without a task, its loss."""
    if "task" in run.info:
        return 100 * float(run.summary["headline"]["value"])
    return float(run.summary["validation_loss" if run.kind == "pretrain" else "loss"])


def of_one_pretraining(family: Family) -> list[Comparison]:
    """Returns comparisons over fine-tuning seeds, for models that were all tuned from one pre-training seed.

    As in RAFT (Fang et al. 2023). They hold only for these weights and do not generalise to other pre-training seeds,
    so they are excluded from significance tests.
    """
    stated = (comparison for _, comparisons in family.stated for comparison in comparisons)
    tuned = [c for c in (*family.finetuning, *family.transfer, *stated) if "finetune" in c.variant.first.info]
    comparisons = []
    for group in grouped(tuned, lambda comparison: comparison.cohort.name).values():
        seeds = [list(variant.runs) for comparison in group for variant in comparison.cohort.variants]
        if len({seed for pairs in seeds for seed, _ in pairs}) == 1 and max(map(len, seeds)) > 1:
            comparisons += [replace(c, **_measured(c.variant, c.partner, unit=dict)) for c in group]
    return comparisons


def _measured(
    variant: Variant,
    partner: Variant | None,
    unit: Callable[[Mapping[Any, float]], Mapping[Any, float]] = mean_by_pretraining,
) -> dict[str, Any]:
    """Returns a comparison's `value` and `difference`; `unit` aggregates per-run results into independent samples."""
    treatment = results(variant)
    difference = paired_difference(treatment, results(partner), unit) if partner else None
    return {"value": spread(unit(treatment).values()), "difference": difference}


def _compare(cohort: Cohort, variant: Variant, baseline: Variant | None) -> Comparison:
    partner = None if variant is baseline else baseline
    return Comparison(cohort, variant, variant is baseline, partner=partner, **_measured(variant, partner))


def _stated(cohort: Cohort, pair: Stated, baseline: str) -> Comparison | None:
    """Compares the two, if the cohort has both and neither is the baseline, which has its own comparisons.

    Here a label with a tuning mode matches only the fine-tuned model.
    """
    variant, partner = (
        named if (named := cohort.called(name)) and (f"{TUNE}=" not in name or named.label == name) else None
        for name in (pair.activation, pair.against)
    )
    if variant is None or partner is None or variant is partner or cohort.called(baseline) in (variant, partner):
        return None
    return replace(_compare(cohort, variant, partner), against=partner.label)
