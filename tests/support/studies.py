"""What tests of studies share: a launcher without processes, and tiny data."""

import shutil
from pathlib import Path

from actbench.messages import sent_to
from actbench.study import open_study, run_study
from actbench.study.tasks import TaskResult, perform, plan_run
from support import fake_runs


def experiment(recipe="bert.yaml", activations=("gelu", "raf"), seeds=(0,), **more):
    return {"recipe": recipe, "axes": {"model.activation.name": list(activations), "seed": list(seeds)}, **more}


def finetuning(folder, seeds=(0,), tasks=("sst2",), **settings):
    """A follow-up on a few made-up examples, which are written into `folder`."""
    layouts = (("SST-2", "sentence", "the old stone {}"), ("MRPC", "sentence1\tsentence2", "river {}\twind"))
    for task, head, row in layouts:
        (folder / task).mkdir(exist_ok=True)
        for split, numbers in {"train": range(40), "dev": range(40, 48)}.items():
            rows = "".join(f"{row.format(n)}\t{n % 2}\n" for n in numbers)
            (folder / task / f"{split}.tsv").write_text(f"{head}\tlabel\n{rows}")
    settings = {"train_size": 20, "epochs": 1, **settings}
    return {"finetune": "glue", "data": str(folder), "tasks": list(tasks), "seeds": list(seeds), "settings": settings}


class Here:
    """A launcher that runs tasks one by one in this process. A job is a task's index."""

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


class MadeUp(Here):
    """A launcher that trains nothing. It finishes each run with `loss_of(recipe)`, and then passes it to `edit`."""

    def __init__(self, runs, loss_of, edit=lambda run: None):
        super().__init__(runs)
        self.loss_of, self.edit = loss_of, edit

    def outcome(self, job):
        recipe = self.tasks[job].recipe
        self.edit(fake_runs.finish(plan_run(recipe, self.runs), self.loss_of(recipe)))
        return TaskResult()


class CopyingLauncher:
    """A launcher that copies finished runs in place of training them."""

    def __init__(self, source, target):
        self.source, self.target = source, target

    def submit(self, tasks):
        return [task.run_ids[0] for task in tasks]

    def outcome(self, job):
        shutil.copytree(self.source / job, self.target / job)
        return TaskResult()


def planned(path):
    """The study of the file, its runs in a folder beside it."""
    return open_study(path, path.parent / "runs")


def carry_out(path, launcher=None, messages=None, **options):
    """Runs the study of the file in a folder `runs` beside it."""
    launcher = launcher or Here(path.parent / "runs")
    graph = planned(path)
    with sent_to((messages if messages is not None else []).append):
        return run_study(graph, launcher, **options)
