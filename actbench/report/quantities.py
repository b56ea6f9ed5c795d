"""The names and number formats that reports use for metrics, tasks and training lengths."""

from typing import NamedTuple

from actbench.analysis.rows import Metric, Setup
from actbench.analysis.suites import TITLES
from actbench.store import Run


class Wording(NamedTuple):
    """A quantity's name in a sentence (`noun`), its name in a table's title, its decimals and its definition."""

    noun: str
    title: str
    digits: int  # in tables; sentences and figures have one fewer
    definition: str = ""


OF_RANK = "The effective rank (Roy & Vetterli 2007) is averaged over the layers, and is not corrected for shape."
WORDINGS: dict[str, Wording] = {
    "loss": Wording("loss", "loss in nats; lower is better", 4),
    "score": Wording("score", "scores in percent", 2),
    "bits_per_byte": Wording(
        "loss in bits per byte",
        "bits per byte; lower is better",
        4,
        "Bits per byte measure the loss on the correct answer only, not whether the model would choose that answer.",
    ),
    "rank_up": Wording("rank of the up matrices", "effective rank of the up matrices", 3, OF_RANK),
    "rank_down": Wording("rank of the down matrices", "effective rank of the down matrices", 3, OF_RANK),
    "similarity": Wording(
        "similarity of layers",
        "similarity of layers",
        4,
        "The cosine similarity of a token's hidden states at two layers is averaged over tokens and all pairs of "
        "layers.",
    ),
    "units_needed": Wording(
        "share of active neurons",
        "active neurons, in percent",
        2,
        "Keeping only this share of each token's neurons raises perplexity by 1% (CETT). Gated blocks have fewer "
        "neurons in total.",
    ),
    "largest_input": Wording(
        "max activation",
        "max activation (the down projection's input)",
        2,
        "The max activation is the largest magnitude in the input of any down projection. It grows with the number of "
        "tokens evaluated.",
    ),
}


def wording_of(metric: Metric) -> Wording:
    """Returns the wording of one of our metrics, or a plain one for a metric of another trainer."""
    return WORDINGS.get(metric.name) or Wording(metric.name, metric.name, 4)


def measured(setup: Setup) -> str:
    """Names what a set-up measures, as in "validation loss", "score on sciq" or "mean score on GLUE"."""
    noun = wording_of(setup.metric).noun
    if setup.tasks:
        return f"mean {noun} on {TITLES.get(setup.task, 'its tasks')}"
    if setup.task:
        return f"{noun} on {setup.task}"
    return "validation loss" if setup.metric.name == "loss" else noun


def marked_task(run: Run) -> str:
    """Returns the run's task, as in "rte" or "qqp (subset)"."""
    marks = task_marks(run)
    return f"{run.task} ({', '.join(marks)})" if marks else str(run.task)


def task_marks(run: Run) -> list[str]:
    """Returns the qualifiers that follow a task's name: "stand-in" (synthetic data), "subset" or "N-shot"."""
    if run.task is None:
        return []
    data = run.info["data"]
    shots = data.get("shots")
    marks = {"stand-in": run.info["task"]["stand_in"], "subset": data.get("subset"), f"{shots}-shot": shots}
    return [mark for mark, applies in marks.items() if applies]


def tokens_per_parameter(run: Run) -> float | None:
    """Returns the pre-training tokens per parameter of the run's model; None if it was trained elsewhere."""
    pretraining = run.pretraining
    if pretraining.kind != "pretrain" or not pretraining.summary.get("tokens"):
        return None
    return pretraining.summary["tokens"] / pretraining.info["model"]["parameters"]
