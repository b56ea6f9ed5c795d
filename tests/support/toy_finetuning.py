"""A toy task, and fine-tuning a tiny BERT on it."""

import numpy as np

from actbench.config import FinetuneSettings, SquadSettings
from actbench.data.tasks.base import Example, Task, TaskData
from actbench.messages import sent_to
from actbench.training.finetuning.finetune import finetune
from actbench.training.finetuning.plan import plan_finetuning

SETTINGS = {"train_size": 20, "batch_size": 8, "epochs": 1, "lr": 2e-3, "precision": "fp32"}
CLASSES = Task("toy", "classification", ("no", "yes"), ("accuracy",))
SCORES = Task("toy", "regression", (), ("pearson",))


def toy_data(task=CLASSES, n=80):
    """Texts of 2 to 20 words, whose labels depend on the first word. The last 20 are the development set."""
    random = np.random.default_rng(0)
    words = ["river", "stone", "house", "wind", "child", "sees", "holds", "finds"]
    texts = [" ".join(random.choice(words, random.integers(1, 20))) for _ in range(n)]
    examples = [Example(f"{('a', 'the')[i % 2]} {text}", None, i % 2) for i, text in enumerate(texts)]
    splits = {name: {"examples_sha256": name} for name in ("train", "dev")}
    return TaskData(task, examples[:-20], {"dev": examples[-20:]}, {"splits": splits})


def plans(parent, folder, seeds=1, data=None, grid=None, **changes):
    """Plans to fine-tune for an epoch on 20 examples of the toy task, unless the arguments say otherwise."""
    data = data or toy_data()
    settings = (SquadSettings if data.task.kind == "spans" else FinetuneSettings)(**{**SETTINGS, **changes})
    return plan_finetuning(parent, [data], range(seeds), settings, folder, grid)


def finetuned(parent, folder, say=None, **options):
    """The one run of `plans`, trained."""
    with sent_to(say):
        (run,) = finetune(plans(parent, folder, **options))
    return run
