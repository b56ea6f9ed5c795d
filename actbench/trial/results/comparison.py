"""Turns a trial's runs into rows of results: each activation against the baseline, unscaled and scale-matched.

A *setting* is a model and its training recipe. A *cohort* is a group of runs that may be compared with each other, and
a *variant* is a cohort's runs with one activation, one per seed.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from actbench.analysis.cohorts import Cohort, Variant
from actbench.analysis.comparisons import (
    ComparisonSet,
    PlannedComparison,
    cohorts_by_result,
    compare_runs,
    compare_with,
)
from actbench.analysis.exchange import ShorterRuns, worth_of
from actbench.analysis.findings import Finding
from actbench.analysis.leaks import discredited
from actbench.analysis.scaling import SizeTrend, bits_per_nat, size_trends
from actbench.analysis.speedups import token_speedups
from actbench.analysis.trials import Failures
from actbench.analysis.two_runs import unshared_keys
from actbench.config import Recipe
from actbench.store import Run
from actbench.study.graph import Graph
from actbench.study.node import Node
from actbench.trial.request import Trial
from actbench.trial.results.result import Result
from actbench.trial.scales import Scaled, label_among, placed
from actbench.trial.settings import Setting

FindingsByPair = dict[tuple[Variant | None, Variant | None], Finding]  # keyed by (variant, its baseline)


def trial_results(trial: Trial, graph: Graph) -> list[Result]:
    """Returns a result for each setting and activation that has a finished run, the baseline first in each setting."""
    graph = graph.extended()
    rows: list[Result] = []
    for setting, scaled, comparison_set in _comparisons_by_setting(trial, graph):
        rows += _results(graph, setting, scaled, comparison_set)
    return rows


def trends_over_sizes(trial: Trial, graph: Graph) -> list[SizeTrend]:
    """Returns each candidate's trend over model size. Empty unless the trial's settings are sizes of one model."""
    if not trial.mode.varies_size or (len(trial.settings) == 1 and not trial.ladder):
        return []
    graph = graph.extended()
    comparisons = []
    for _, scaled, comparison_set in _comparisons_by_setting(trial, graph):
        variants = _Variants(graph, comparison_set.cohorts)
        candidates = [each for each in scaled if each.activation in trial.candidates]
        shown = {variants.of(recipe) for each in candidates for recipe in (each.written, each.trained)}
        comparisons += [comparison for comparison in comparison_set.all if comparison.variant in shown]
    return size_trends(comparisons, is_one_setup=True)


def _comparisons_by_setting(trial: Trial, graph: Graph) -> Iterator[tuple[Setting, Sequence[Scaled], ComparisonSet]]:
    """Yields each setting that has a finished run, with its activations and its comparisons."""
    leaking = discredited(graph.known())
    failed = [run for run in graph.known() if run.status == "failed" and (run.folder / "run.json").is_file()]
    runs = [run for run in graph.compared([*graph.finished(), *failed]) if run.id not in leaking]
    for setting, scaled in zip(trial.settings, trial.scaled, strict=True):
        of_setting = [run for run in runs if run.recipe.name == setting.recipe.name]
        if any(run.is_finished for run in of_setting):
            yield setting, scaled, _compare_setting(graph, scaled, of_setting)


def _compare_setting(graph: Graph, scaled: Sequence[Scaled], runs: Sequence[Run]) -> ComparisonSet:
    """Runs the statistical tests of one setting. Tests name variants by label, and only finished runs have labels."""
    study = graph.study
    finished, _without_results = cohorts_by_result(runs, study.chosen)
    variants = _Variants(graph, finished)
    # Without a finished run of the baseline, "gelu (approximate=tanh)" would be taken for "gelu".
    baseline = variants.of(scaled[0].written)
    pairs = list(dict.fromkeys(_matched_pairs(scaled, variants)))
    return compare_runs(runs, baseline.label if baseline else "", study.chosen, pairs, study.margin)


def _failures(graph: Graph, setting: Setting, scaled: Sequence[Scaled]) -> dict[str, tuple[Failures, ...]]:
    """Returns the failed runs of each activation and of the baseline, keyed by the activation as it was typed."""
    nodes = [node for node in graph.nodes if node.model == setting.recipe.name and node.run.id not in graph.tuning_ids]
    attempts = [(node.plan.recipe, _attempt(node)) for node in nodes]
    failed = [(placed(recipe), run) for recipe, run in attempts if run.status == "failed"]
    n_seeds = len({node.plan.recipe.seed for node in nodes})
    by_text = {}
    for each in scaled:
        by_label: dict[str, Failures] = {}
        for recipe in (each.trained, scaled[0].written, scaled[0].trained, each.written):
            runs = [run for activations, run in failed if activations == placed(recipe)]
            if runs:
                label, diverged = label_among(recipe, scaled), all(run.diverged for run in runs)
                # The unscaled recipe comes last, so it gets an entry only if no other recipe shares its runs.
                only_as_written = recipe is each.written and recipe is not each.trained
                by_label.setdefault(label, Failures(label, len(runs), n_seeds, diverged, only_as_written))
        by_text[each.activation] = tuple(by_label.values())
    return by_text


def _attempt(node: Node) -> Run:
    """Returns the node's run, or a tuning run if every learning rate failed and so the run never started."""
    tuning = [Run(folder) for folder in node.tuning_runs]
    return tuning[0] if tuning and all(run.status == "failed" for run in tuning) else node.run


def _with_worth(result: Result, baseline: Variant | None, shorter: ShorterRuns) -> Result:
    """Adds `worth`, the loss difference expressed as an equivalent in training tokens.

    The difference is between the activation at its recommended scale and the unscaled baseline.
    """
    if result.failures and not result.is_used_scaled:
        return result
    variant, difference = result.variant, result.as_written
    if result.is_used_scaled and result.matched is not None:
        variant, difference = result.matched, result.to_written_baseline
    return replace(result, worth=worth_of(variant, baseline, difference, shorter)) if baseline else result


class _Variants:
    """Finds the finished runs of a recipe's activation, whatever their seed and learning rate."""

    def __init__(self, graph: Graph, cohorts: Sequence[Cohort]):
        self.cohort_of = {variant: cohort for cohort in cohorts for variant in cohort.variants}
        self.recipe_of = {plan.folder.name: plan.recipe for node in graph.nodes for plan in node.all_plans}

    def of(self, recipe: Recipe) -> Variant | None:
        """Returns the variant with the recipe's activations, or None if none of its runs is finished."""
        for variant in self.cohort_of:
            if placed(self.recipe_of[variant.first.id]) == placed(recipe):
                return variant
        return None


def _matched_pairs(scaled: Sequence[Scaled], variants: _Variants) -> Iterator[PlannedComparison]:
    """Yields each activation's comparison with the baseline, both scale-matched. `compare` ignores duplicates."""
    baseline, *others = (variants.of(each.trained) for each in scaled)
    for other in others:
        if baseline and other:
            yield PlannedComparison(activation=other.label, against=baseline.label)


def _findings(scaled: Sequence[Scaled], comparison_set: ComparisonSet, variants: _Variants) -> FindingsByPair:
    findings: FindingsByPair = {
        (each.variant, each.partner): each.finding for each in comparison_set.all if each.finding
    }
    # If the baseline is scale-matched too, the study lacks the comparisons with the unscaled baseline, so add them.
    baseline = variants.of(scaled[0].written)
    if baseline is not None:
        rescaled = [variants.of(each.trained) for each in scaled[1:]]
        for each in compare_with(comparison_set, list(filter(None, rescaled)), baseline):
            if each.finding:
                findings.setdefault((each.variant, baseline), each.finding)
    return findings


def _results(
    graph: Graph, setting: Setting, scaled: Sequence[Scaled], comparison_set: ComparisonSet
) -> Iterator[Result]:
    variants = _Variants(graph, comparison_set.cohorts)
    baseline, matched_baseline = variants.of(scaled[0].written), variants.of(scaled[0].trained)
    findings = _findings(scaled, comparison_set, variants)
    differences = {pair: finding.difference for pair, finding in findings.items()}
    losses = {comparison.variant: comparison.value for comparison in comparison_set.pretraining}
    failures = _failures(graph, setting, scaled)
    unshared = tuple(
        unshared_keys(comparison_set.cohorts[0].runs[0], comparison_set.cohorts[-1].runs[0], graph.study.chosen)
    )
    shorter = graph.shorter_runs()
    speedups = token_speedups(variants.cohort_of[baseline], baseline.label) if baseline else {}
    planned = [placed(node.plan.recipe) for node in graph.nodes if node.model == setting.recipe.name]
    for each in scaled:
        written, matched = variants.of(each.written), variants.of(each.trained)
        shown = written or (matched if each.needs_runs else None)  # the unscaled runs may all have diverged
        if shown is None:
            continue
        speedup = speedups.get(written) if written else None
        at_matched_scale = findings.get((matched, matched_baseline))
        result = Result(
            model=variants.cohort_of[shown].name,
            setting=setting.title,
            text=each.activation,
            variant=shown,
            matched=matched,
            loss=losses[shown],
            is_baseline=each is scaled[0],
            is_baseline_in_disguise=each.same_as is scaled[0],
            is_scale_tested=placed(each.trained) in planned and placed(scaled[0].trained) in planned,
            as_written=differences.get((written, baseline)),
            at_matched_scale=differences.get((matched, matched_baseline)),
            to_written_baseline=differences.get((matched, baseline)),
            matched_by_seed=at_matched_scale.by_seed if at_matched_scale else {},
            parameters_ratio=shown.parameters / baseline.parameters if baseline else None,
            bits_per_byte=bits_per_nat(shown.first),
            scale=each.scale,
            baseline_scale=scaled[0].scale,
            has_extra_biases=each.has_biases and not scaled[0].has_biases,
            caveat=each.caveat,
            baseline_caveat=scaled[0].caveat,
            times_fewer_tokens=speedup.ratio if speedup else None,
            unshared=unshared,
            failures=failures[each.activation],
        )
        yield _with_worth(result, baseline, shorter)
