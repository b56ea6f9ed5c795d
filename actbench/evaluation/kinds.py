"""Checks that a run is of the right kind. Commands call these first, because they need only run.json, not torch."""

from actbench.errors import BadInput, Problem
from actbench.store import Run
from actbench.store.archive import WEIGHTS


def check_trained(run: Run) -> None:
    """Raises BadInput for an evaluation or analysis run, which has no model or activations of its own."""
    if not run.is_training:
        raise BadInput(Problem(f"{run.id} has trained no model", hint=f"name its parent, {run.parent_id}"))


def check_pretraining(run: Run) -> None:
    if run.kind != "pretrain":
        raise BadInput(Problem(f"{run.id} is not a pre-training run", hint=f"it is a run of kind {run.kind}"))


def check_pretrained(run: Run) -> None:
    check_pretraining(run)
    if not run.is_finished:
        raise BadInput(Problem(f"run {run.id} is not finished ({run.status})", hint="finish it with --resume"))


def check_decoder(run: Run) -> Run:
    """Returns the run. Raises BadInput unless it is a finished pre-training run of a GPT."""
    if run.kind == "pretrain" and run.info["recipe"]["model"]["family"] != "gpt":
        hint = "give a run of family gpt; to score a BERT on tasks: actbench finetune"
        raise BadInput(Problem(f"{run.id} is a BERT, and this needs a GPT", hint=hint))
    check_pretrained(run)
    return run


def check_keeps_weights(run: Run) -> None:
    """Raises BadInput unless the run is a finished fine-tuning run that kept its weights."""
    if run.kind != "finetune":
        raise BadInput(Problem(f"{run.id} is not a fine-tuned run", hint="fine-tune it with --keep-weights"))
    if not run.is_finished:
        raise BadInput(Problem(f"run {run.id} is not finished ({run.status})", hint="the same command finishes it"))
    if WEIGHTS not in run.file_hashes:
        raise BadInput(Problem(f"run {run.id} keeps no weights", hint="fine-tune again with --keep-weights"))
