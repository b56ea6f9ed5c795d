"""Chooses the default of `draws`: whether all pairs are fine-tuned on the same random subsets of the training examples.

A *pair* is a run of an activation and the baseline's run with the same pre-training seed. Each pair should have its own
subsets. Otherwise the confidence interval leaves out the variance between subsets. But a study that has already been
fine-tuned on shared subsets keeps those runs, and its report says what the verdict covers.
"""

import re
from collections.abc import Sequence
from pathlib import Path

from actbench.study.follow_ups import FinetuneFollowUp
from actbench.study.reading.jobs import Job
from actbench.training.identity import name_prefix

FINETUNING_NAME = re.compile(r"(?P<prefix>.+?-s\d+)-[0-9a-f]{8}(?P<task>-.+-)s(?P<seed>\d+)-[0-9a-f]{8}")


def with_subsets_decided(jobs: Sequence[Job], runs: Path) -> Sequence[Job]:
    """Returns the jobs with `draws: per_pair` wherever that applies. Raises BadInput as `for_several_pairs` does."""
    if len({job.recipe.seed for job in jobs}) < 2:
        return jobs
    per_pair = [job.for_several_pairs() for job in jobs]
    if per_pair != list(jobs) and _has_stored_runs(jobs, jobs, runs) and not _has_stored_runs(per_pair, jobs, runs):
        return jobs
    return per_pair


def _has_stored_runs(jobs: Sequence[Job], as_in_file: Sequence[Job], runs: Path) -> bool:
    """Whether the folder `runs` holds a fine-tuning run of these jobs.

    Only runs whose fine-tuning seed depends on the default of `draws` count.
    """
    sizes: dict[tuple[str, int], set[str]] = {}  # by the parent's name and the fine-tuning seed
    for job, original in zip(jobs, as_in_file, strict=True):
        if job.recipe.seed == 0:  # its fine-tuning seeds are the same for both values of `draws`
            continue
        for follow_up, written in zip(job.follow_ups, original.follow_ups, strict=True):
            if isinstance(follow_up, FinetuneFollowUp) and getattr(written, "draws", None) is None:
                for seed in follow_up.seeds_for(job.recipe.seed):
                    sizes.setdefault((name_prefix(job.recipe), seed), set()).add(f"-{follow_up.settings.train_size}-")
    for folder in runs.glob("*-s*-s*"):
        name = FINETUNING_NAME.fullmatch(folder.name)
        if name and any(size in name["task"] for size in sizes.get((name["prefix"], int(name["seed"])), ())):
            return True
    return False
