"""Loads and runs studies. A study file specifies many pre-training runs, their downstream jobs and a baseline."""

from actbench.study.file import LoadedStudy, load_study
from actbench.study.graph import Graph, open_study, plan_graph
from actbench.study.reading.changes import Changes
from actbench.study.run import Outcome, report_study, run_study
from actbench.study.scheduler import TaskEnded
from actbench.study.schema import Study

__all__ = [
    "Changes",
    "Graph",
    "LoadedStudy",
    "Outcome",
    "Study",
    "TaskEnded",
    "load_study",
    "open_study",
    "plan_graph",
    "report_study",
    "run_study",
]
