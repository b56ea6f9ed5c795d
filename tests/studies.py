"""What tests of studies share: a launcher without processes, and one call from a file to its outcome."""

from pathlib import Path

from actbench.study import open_study, run_study
from actbench.study.tasks import perform


class Here:
    """Does one task after the other in this process. A job is a task's place among those submitted."""

    def __init__(self, runs: Path):
        self.runs = runs
        self.tasks = []

    @property
    def submitted(self):
        return [task.title for task in self.tasks]

    def submit(self, tasks):
        self.tasks += tasks
        return range(len(self.tasks) - len(tasks), len(self.tasks))

    def outcome(self, job):
        return perform(self.tasks[job], self.runs)

    def stop(self, signal_number):
        pass


def planned(path):
    """The study of the file, its runs in a folder beside it."""
    return open_study(path, path.parent / "runs", lambda _: None)


def carry_out(path, launcher=None, messages=None, **options):
    """Runs the study of the file in a folder `runs` beside it."""
    launcher = launcher or Here(path.parent / "runs")
    return run_study(planned(path), launcher, (messages if messages is not None else []).append, **options)
