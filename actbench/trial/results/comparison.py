"""Turns a trial's runs into rows of results: each activation against the baseline, at both scales."""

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

Findings = dict[tuple[Variant | None, Variant | None], Finding]  # by variant and partner


def trial_results(trial: Trial, graph: Graph) -> list[Result]:
    """A result for each setting and activation that has a finished run, the baseline first in each setting."""
    graph = graph.extended()
    rows: list[Result] = []
    for setting, scaled, family in _families(trial, graph):
        rows += _results(graph, setting, scaled, family)
    return rows


def trends_over_sizes(trial: Trial, graph: Graph) -> list[SizeTrend]:
    """The trends of the activations that were asked about; none unless the trial's models are sizes of one."""
    if not trial.mode.varies_size or (len(trial.settings) == 1 and not trial.ladder):
        return []
    graph = graph.extended()
    comparisons = []
    for _, scaled, family in _families(trial, graph):
        variants = _Variants(graph, family.cohorts)
        asked = [each for each in scaled if each.activation in trial.asked_about]
        shown = {variants.of(recipe) for each in asked for recipe in (each.written, each.trained)}
        comparisons += [comparison for comparison in family.all if comparison.variant in shown]
    return size_trends(comparisons, is_one_setup=True)


def _families(trial: Trial, graph: Graph) -> Iterator[tuple[Setting, Sequence[Scaled], ComparisonSet]]:
    """Yields each setting that has a finished run, with its activations and its comparisons."""
    leaking = discredited(graph.known())
    failed = [run for run in graph.known() if run.status == "failed" and (run.folder / "run.json").is_file()]
    runs = [run for run in graph.compared([*graph.finished(), *failed]) if run.id not in leaking]
    for setting, scaled in zip(trial.settings, trial.scaled, strict=True):
        of_setting = [run for run in runs if run.recipe.name == setting.recipe.name]
        if any(run.manifest for run in of_setting):
            yield setting, scaled, _family(graph, scaled, of_setting)


def _family(graph: Graph, scaled: Sequence[Scaled], runs: Sequence[Run]) -> ComparisonSet:
    """The tests of one setting. They are asked for by labels, which only the finished runs can tell."""
    study = graph.study
    finished, _without_results = cohorts_by_result(runs, study.chosen)
    variants = _Variants(graph, finished)
    # Without a finished run of the baseline, "gelu (approximate=tanh)" would be taken for "gelu".
    baseline = variants.of(scaled[0].written)
    pairs = list(dict.fromkeys(_matched_pairs(scaled, variants)))
    return compare_runs(runs, baseline.label if baseline else "", study.chosen, pairs, study.margin)


def _failures(graph: Graph, setting: Setting, scaled: Sequence[Scaled]) -> dict[str, tuple[Failures, ...]]:
    """For each activation's text, the failed runs among its own and the baseline's."""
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
                # The written form comes last, so it gets an entry only if its runs are not also another form's.
                only_as_written = recipe is each.written and recipe is not each.trained
                by_label.setdefault(label, Failures(label, len(runs), n_seeds, diverged, only_as_written))
        by_text[each.activation] = tuple(by_label.values())
    return by_text


def _attempt(node: Node) -> Run:
    """The node's run. If its grid has failed at every rate, that was never begun, and a tuning run stands for it."""
    tuning = [Run(folder) for folder in node.tuning_runs]
    return tuning[0] if tuning and all(run.status == "failed" for run in tuning) else node.run


def _with_worth(result: Result, baseline: Variant | None, shorter: ShorterRuns) -> Result:
    """Adds the worth of the activation in the form that its user is told to take, against the baseline as written."""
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
        """The variant with the recipe's activations; None if no run of it is finished."""
        for variant in self.cohort_of:
            if placed(self.recipe_of[variant.first.id]) == placed(recipe):
                return variant
        return None


def _matched_pairs(scaled: Sequence[Scaled], variants: _Variants) -> Iterator[PlannedComparison]:
    """Each activation against the baseline, both at GELU's scale. `compare` ignores the pairs that it has already."""
    baseline, *others = (variants.of(each.trained) for each in scaled)
    for other in others:
        if baseline and other:
            yield PlannedComparison(activation=other.label, against=baseline.label)


def _findings(scaled: Sequence[Scaled], family: ComparisonSet, variants: _Variants) -> Findings:
    findings: Findings = {(each.variant, each.partner): each.finding for each in family.all if each.finding}
    # Where the baseline is rescaled too, the study does not compare the rescaled activations with it as it is written.
    baseline = variants.of(scaled[0].written)
    if baseline is not None:
        rescaled = [variants.of(each.trained) for each in scaled[1:]]
        for each in compare_with(family, list(filter(None, rescaled)), baseline):
            if each.finding:
                findings.setdefault((each.variant, baseline), each.finding)
    return findings


def _results(graph: Graph, setting: Setting, scaled: Sequence[Scaled], family: ComparisonSet) -> Iterator[Result]:
    variants = _Variants(graph, family.cohorts)
    baseline, matched_baseline = variants.of(scaled[0].written), variants.of(scaled[0].trained)
    findings = _findings(scaled, family, variants)
    differences = {pair: finding.difference for pair, finding in findings.items()}
    losses = {comparison.variant: comparison.value for comparison in family.pretraining}
    failures = _failures(graph, setting, scaled)
    unshared = tuple(unshared_keys(family.cohorts[0].runs[0], family.cohorts[-1].runs[0], graph.study.chosen))
    shorter = graph.shorter_runs()
    speedups = token_speedups(variants.cohort_of[baseline], baseline.label) if baseline else {}
    planned = [placed(node.plan.recipe) for node in graph.nodes if node.model == setting.recipe.name]
    for each in scaled:
        written, matched = variants.of(each.written), variants.of(each.trained)
        shown = written or (matched if each.needs_runs else None)  # it may train only once it is scaled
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
