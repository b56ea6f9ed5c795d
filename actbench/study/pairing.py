"""Sees to it that the runs which a study still has to train can be paired with those that it has already.

A pair has one text, one device and one precision (`analysis.cohorts.setup`). A recipe alone fixes none of them: the
built-in text depends on the installed packages, and `auto` on the machine.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Literal

from actbench.analysis.cohorts import grouped
from actbench.data.corpus.builtin import how_to_restore
from actbench.messages import log
from actbench.report.numbers import plural
from actbench.store import Run
from actbench.study.graph import Graph
from actbench.study.node import TunedNode
from actbench.study.selection import select
from actbench.training.plan import Plan


def on_one_text(graph: Graph, only: Collection[str] = ()) -> Graph:
    """The study without its finished runs on another built-in text, where they would meet runs on this one.

    They stay if the part that `only` names has no others, so a finished study is found on any machine.
    """
    plans = [plan for plan in _plans(select(graph, only)) if plan.recipe.corpus.source == "builtin"]
    required = set()
    for text, on_text in grouped(plans, lambda plan: plan.tokens.hash).items():
        runs = [Run(plan.folder) for plan in on_text]
        texts = {run: run.info["data"]["hash"] if run.manifest else text for run in runs}
        if len(set(texts.values())) > 1:
            required.add(text)
            others = [run for run in runs if texts[run] != text]
            problem = f"{plural(len(others), 'finished run')}, such as {others[0].id}, had another built-in text"
            log.warning(f"{problem}: training again, since a pair needs one text ({how_to_restore(others[0])})")
    return _requiring(graph, frozenset(required)) if required else graph


def _requiring(graph: Graph, texts: frozenset[str]) -> Graph:
    graph = replace(graph, required_texts=graph.required_texts | texts)
    moved = {plan.folder: graph.replanned(plan, plan.recipe) for node in graph.nodes for plan in node.plans}
    nodes = []
    for node in graph.nodes:
        if isinstance(node, TunedNode):
            tuning_runs = tuple(moved[folder].folder for folder in node.tuning_runs)
            node = replace(node, grid=replace(node.grid, tuning_runs=tuning_runs), at_vertex=None)
        nodes.append(replace(node, plans=tuple(moved[plan.folder] for plan in node.plans)))
    return replace(graph, nodes=tuple(nodes)).extended()


def warn_of_other_device(graph: Graph) -> None:
    """Warns if this machine would train a model's missing runs on another device, or in another precision."""
    for model, plans in grouped(_plans(graph), lambda plan: plan.recipe.name).items():
        automatic = [plan for plan in plans if plan.recipe.hardware.device == "auto"]
        if devices := _there_and_here(automatic, "device"):
            there, here = devices
            problem = f"{model} has finished runs from {there}, which cannot be paired with new ones from {here}"
            log.warning(f"{problem} (--set hardware.device={here} trains all of them here)")
        else:
            _warn_of_other_precision(model, plans)


def _warn_of_other_precision(model: str, plans: Sequence[Plan]) -> None:
    """One recipe gives bf16 on one GPU, and fp32 on another that lacks it."""
    for of_recipe in grouped(plans, lambda plan: plan.recipe.hardware.precision).values():
        if precisions := _there_and_here(of_recipe, "precision"):
            there, here = precisions
            problem = f"{model} has finished runs in {there}, which cannot be paired with new ones in {here}"
            log.warning(f"{problem} (go on with the earlier device, or train all of them here with another --runs)")


def _there_and_here(plans: Sequence[Plan], key: Literal["device", "precision"]) -> tuple[str, str] | None:
    """A value that finished runs had and no missing run would get, and one that these would; None if there is none."""
    runs = {Run(plan.folder): plan for plan in plans}
    used = {run.info["hardware"][key] for run in runs if run.manifest}
    planned = {getattr(plan.hardware, key) for run, plan in runs.items() if not run.manifest}
    return (min(used - planned), min(planned)) if planned and used - planned else None


def _plans(graph: Graph) -> list[Plan]:
    plans = [node.plan for node in graph.nodes]
    return [plan for plan in plans if isinstance(plan, Plan)]
