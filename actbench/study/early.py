"""Computes the verdicts that can be shown while a study is still running.

A node is one pre-training run with its downstream jobs (`follow_ups`), such as fine-tuning or evaluation.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace

from actbench.analysis.claims import Claim, Statement, preregistered_at
from actbench.analysis.comparisons import ComparisonSet, compare_runs
from actbench.config.placement import activation_in_label, short_name
from actbench.report.claims import claim_text
from actbench.report.numbers import join
from actbench.report.page import StudyText
from actbench.report.tables.table import Table
from actbench.report.tables.verdicts import claims_table, verdicts_table
from actbench.study.graph import Graph
from actbench.study.node import Node
from actbench.study.tasks import Task


def verdicts_of_model(graph: Graph, model: str, statements: Sequence[Statement]) -> Table:
    """Returns the verdicts on one model's pre-training runs, and on the claims that involve no other model."""
    nodes = [node for node in graph.nodes if node.model == model and node.best is not None]
    family = _comparison_set(graph, [node for node in nodes if (node.run.folder / "run.json").is_file()], statements)
    claims = [claim_text(claim, family, statements) for claim in _claims_on(graph, model)]
    # The table is provisional while unfinished runs can add tests, because those change the multiple-test correction.
    n_to_come = sum(len(node.follow_ups) + (not node.run.is_finished) for node in nodes)
    table = verdicts_table(family, claims, n_to_come, worth={}, is_last=False)
    long_models = [long for long, short in graph.study.first_looks.items() if short == model]
    if long_models:
        return replace(table, title=f"Early result for {join(long_models)}, from short runs. {table.title}")
    return table


def verdicts_decided_by(task: Task, graph: Graph, under_way: Collection[str], statements: Sequence[Statement]) -> Table:
    """Returns the verdicts on the claims for which `task` has just finished the last missing run.

    Other runs of the model may still be training. `under_way` holds the ids of the runs that have not ended.
    """
    if task.recipe is None:
        return claims_table([])
    model = task.recipe.name
    model_nodes = [node for node in graph.nodes if node.model == model]

    def is_finished(node: Node) -> bool:
        return node.best is not None and node.run.id not in under_way and node.run.is_finished

    decided = []
    for claim in _claims_on(graph, model):
        if preregistered_at(claim, statements) is None:  # Holm's correction depends on tests still to come
            continue
        activations = _compared_activations(claim, graph.study.baseline_of(model))
        needed = [node for node in model_nodes if node.activation in activations]
        if any(node.run.id in task.run_ids for node in needed) and all(map(is_finished, needed)):
            family = _comparison_set(graph, list(filter(is_finished, model_nodes)), statements)
            decided.append(claim_text(claim, family, statements))
    return claims_table([text for text in decided if text.verdict != "cannot be judged"], is_last=False)


def _claims_on(graph: Graph, model: str) -> list[Claim]:
    """Returns the claims about this model's pre-training that involve no other model."""
    is_only_model = all(node.model == model or node.shortens for node in graph.nodes)
    names = (model, None) if is_only_model else (model,)
    return [claim for claim in graph.study.all_claims if claim.model in names and claim.is_on_pretraining]


def _compared_activations(claim: Claim, baseline: str) -> set[str]:
    """Returns the activations whose runs are needed to judge the claim."""
    labels = [claim.activation] if claim.about == "shapes" else [claim.activation, claim.against or baseline]
    return {short_name(activation_in_label(label)) for label in labels}


def _comparison_set(graph: Graph, nodes: Sequence[Node], statements: Sequence[Statement]) -> ComparisonSet:
    study = graph.study
    text = StudyText(study.title, study.about, study.all_claims, study.comparisons, tuple(statements))
    control_models = {study.controls.get(node.model) for node in nodes}
    control_nodes = [
        node for node in graph.nodes if node.model in control_models and node.best is not None and node.run.is_finished
    ]
    runs = graph.compared(node.run for node in (*nodes, *control_nodes))
    tuning_runs = [run for grid in graph.grids for run in grid]
    stated, controls = study.comparisons, study.controls
    return compare_runs(
        runs, study.all_baselines, study.chosen, stated, study.margin, text.claim_of, controls, tuning_runs
    )
