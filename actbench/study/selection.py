"""`--only` and `--seeds`: restricts a study to some of its activations, models, tasks or seeds.

A *node* is one pre-training run with its downstream jobs (`follow_ups`).
"""

from collections.abc import Collection
from dataclasses import replace

from actbench.analysis.cohorts import grouped
from actbench.analysis.suites import TEXTS
from actbench.config.placement import activation_in_label, as_named_in_runs, short_name
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.messages import log
from actbench.study.follow_ups import FollowUp
from actbench.study.graph import Graph
from actbench.study.node import Node
from actbench.study.schema import Study


def select(graph: Graph, names: Collection[str], seeds: int | None = None) -> Graph:
    """Restricts the study to the activations, models and tasks in `names`, with their baselines and tuning runs.

    If no activation is named, all are kept; likewise for models and tasks. With `seeds=N`, each model keeps its first N
    seeds. Raises BadInput for a name that the study lacks, and for names that have no run in common.
    """
    if not names and seeds is None:
        return graph
    nodes = [node for node in graph.nodes if node.run.id not in graph.tuning_ids and not node.shortens]
    activations, models, tasks = _names_by_kind(names, nodes)
    if seeds is not None:
        nodes = _with_first_seeds(nodes, seeds)
    if models:
        models = _with_controls(graph.study, models)
        nodes = [node for node in nodes if node.model in models]
    if tasks:
        nodes = [replace(node, follow_ups=_on_tasks(node.follow_ups, tasks)) for node in nodes]
        nodes = [node for node in nodes if node.follow_ups]
    if activations:
        models = _with_controls(graph.study, {node.model for node in nodes if node.activation in activations})
        kept = {model: activations | _baselines_of(graph.study, model, activations) for model in models}
        nodes = [node for node in nodes if node.activation in kept.get(node.model, ())]
    if not nodes:
        raise BadInput(Problem(f"no run has {' and '.join(names)} together", "--only"))
    study = graph.study.model_copy(update={"approximation": None})
    return replace(graph, study=study, nodes=tuple(nodes)).extended()


def _with_first_seeds(nodes: list[Node], count: int) -> list[Node]:
    """Keeps the nodes whose seed is among the first `count` seeds that the study file lists for their model."""
    first_seeds = {}
    for model, model_nodes in grouped(nodes, lambda node: node.model).items():
        first_seeds[model] = list(dict.fromkeys(node.plan.recipe.seed for node in model_nodes))[:count]
    kept = [node for node in nodes if node.plan.recipe.seed in first_seeds[node.model]]
    if len(kept) == len(nodes):
        log.warning(f"--seeds {count} leaves nothing out: it counts pre-training seeds, and no model has more")
    return kept


def _with_controls(study: Study, models: set[str]) -> set[str]:
    return models | {control for model, control in study.controls.items() if model in models}


def _names_by_kind(names: Collection[str], nodes: list[Node]) -> tuple[set[str], set[str], set[str]]:
    """Sorts the names into activations, models and tasks. Raises BadInput for a name that none of the nodes has."""
    activations = {node.activation for node in nodes}
    models = {node.model for node in nodes}
    follow_ups = {follow_up for node in nodes for follow_up in node.follow_ups}
    tasks = {task for follow_up in follow_ups for task in follow_up.task_names}
    texts = {text for follow_up in follow_ups if follow_up.suite == TEXTS for text in follow_up.task_names}
    tasks -= texts & models  # a model may be named after an evaluation corpus
    known = activations | models | tasks
    in_recipes = {node.plan.recipe.model.activation_name for node in nodes}
    wanted = set()
    for name in names:
        wanted.add(name if name in known else short_name(activation_in_label(as_named_in_runs(name, in_recipes))))
    if wanted - known:
        message = "not the name of an activation, a recipe or a downstream task in this study"
        raise BadInput(
            Problem(message, f"--only {name}", hint=unknown_name_hint(name, known)) for name in sorted(wanted - known)
        )
    return wanted & activations, wanted & models, wanted & tasks


def _baselines_of(study: Study, model: str, activations: set[str]) -> set[str]:
    """Returns the activations that the study compares `activations` against in this model."""
    labels = [study.baseline_of(model)]
    for pair in study.comparisons:
        if short_name(activation_in_label(pair.activation)) in activations:
            labels.append(pair.against)
    return {short_name(activation_in_label(label)) for label in labels}


def _on_tasks(follow_ups: tuple[FollowUp, ...], tasks: set[str]) -> tuple[FollowUp, ...]:
    """Keeps the downstream jobs that include any of `tasks`, and removes their other tasks."""
    kept = []
    for follow_up in follow_ups:
        names = [name for name in follow_up.task_names if name in tasks]
        if not names:
            continue
        is_whole = names == follow_up.task_names
        kept.append(follow_up if is_whole else follow_up.model_copy(update={"tasks": tuple(names)}))
    return tuple(kept)
