"""`actbench pretrain`."""

from typing import Annotated

import typer

from actbench.cli.options import JsonOption, RecipeOption, RunsOption, SetOption, check_start
from actbench.cli.output import print_facts
from actbench.files import RUNS


def pretrain(
    recipe: RecipeOption,
    from_run: Annotated[
        str | None,
        typer.Option(
            "--from", help="Start from this model: a run, or hf:MODEL, a pretrained checkpoint (folder or hub ID)."
        ),
    ] = None,
    overrides: SetOption = None,
    seed: Annotated[int | None, typer.Option(help="The run's seed; short for --set seed=N.")] = None,
    resume: Annotated[bool, typer.Option("--resume", help="Resume from the last checkpoint, if any.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Prepare the data, show the plan, train nothing.")] = False,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Pre-train a model from a recipe.

    Example: actbench pretrain --recipe nano/bert-local --set model.activation.name=raf

    The GELU baseline for that run: actbench pretrain --recipe nano/bert-local

    A GPT: actbench pretrain --recipe nano/gpt

    The same GPT with PolyNorm: actbench pretrain --recipe nano/gpt --set model.activation.name=poly_norm
    """
    from actbench.evaluation.kinds import check_pretrained

    if from_run is not None:
        check_start(from_run, runs, check_pretrained)
    from actbench.config import load_recipe
    from actbench.training.plan import plan, plan_resumed
    from actbench.training.runtime.footprint import check_model_fits

    changes = [*(overrides or []), *([] if seed is None else [f"seed={seed}"])]
    if from_run is None:
        loaded = load_recipe(recipe, changes)
    else:
        from actbench.training.warm_start import find_start, warm_start_recipe

        loaded = warm_start_recipe(recipe, changes, find_start(from_run, runs))
    planned = plan_resumed(loaded, runs) if resume else plan(loaded, runs)
    if dry_run:
        check_model_fits(planned.recipe, planned.hardware, planned.model["parameters"])
        facts = {"run": planned.folder.name, "folder": str(planned.folder), **planned.facts()}
        print_facts(facts, as_json=as_json)
        return
    from actbench.training.larger_budget import resume_shorter_run
    from actbench.training.pretrain import pretrain as train
    from actbench.training.runtime.distributed import is_main_process

    if resume:
        resume_shorter_run(planned)
    run = train(planned, resume=resume)
    if is_main_process(planned.hardware):
        print_facts({"run": run.id, "folder": str(run.folder), **run.summary}, as_json=as_json)
