"""`actbench finetune`: fine-tune a pre-trained BERT or GPT.

The options are converted to a follow-up: the downstream job that a study would run on a pre-trained model, here called
the parent.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import mean, stdev
from typing import TYPE_CHECKING, Annotated, Any, TypedDict

import typer

from actbench.cli.options import JsonOption, RunsOption, check_start, parse_seeds, shared_options
from actbench.cli.output import print_json, print_rows, readable
from actbench.errors import BadInput, Problem, RunFailed, unknown_name_hint
from actbench.files import RUNS, user_path
from actbench.messages import log

if TYPE_CHECKING:
    from actbench.analysis.grids import Choice
    from actbench.analysis.statistics import Spread
    from actbench.data.tasks.base import TaskData
    from actbench.store import Run
    from actbench.study.follow_ups import AnyFinetuning
    from actbench.training.finetuning.plan import FinetunePlan
    from actbench.training.hf.import_model import ImportPlan

app = typer.Typer(no_args_is_help=True, help="Fine-tune a pre-trained BERT or GPT.")


@dataclass(frozen=True)
class FinetuneOptions:
    """The options that all tasks share: the model, how it is fine-tuned, and the folder of its runs."""

    from_run: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="RUN|hf:MODEL",
            help="The pre-trained run: a folder, name, or name prefix. "
            "Or hf: and the folder or hub ID of a BERT, RoBERTa, DistilBERT, GPT-2, Llama or Mistral.",
        ),
    ]
    activation: Annotated[
        str | None,
        typer.Option(
            metavar="NAME|{...}",
            help="With hf:MODEL, the activation to swap into every layer, as in raf or '{name: raf, degrees: [3, 2]}'.",
        ),
    ] = None
    train_size: Annotated[
        str,
        typer.Option(
            "--train-size",
            metavar="N|all",
            help="Number of training examples; each pre-training and fine-tuning seed takes its own random subset.",
        ),
    ] = "all"
    seeds: Annotated[str, typer.Option("--seeds", help="Fine-tuning seeds, as in 0-4 or 0,1,7.")] = "0"
    tune: Annotated[
        str | None,
        typer.Option(
            metavar="MODE",
            help="What to train: full, fixed-activation, bitfit, activation, bitfit+activation, head, random-bias:K.",
        ),
    ] = None
    grid: Annotated[
        list[str] | None,
        typer.Option(metavar="KEY=V,V", help="Grid-search a setting on the selection set, as in lr=5e-5,1e-4."),
    ] = None
    protocol: Annotated[
        str,
        typer.Option(
            metavar="raft|official",
            help="Select the best epoch on a held-out part of the training set (raft), "
            "or on the development set (official).",
        ),
    ] = "raft"
    keep_weights: Annotated[
        bool,
        typer.Option("--keep-weights", help="Keep each run's weights, for actbench eval transfer and predictions."),
    ] = False
    settings: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="KEY=VALUE", help="Change a setting, as in lr=1e-4 or epochs=10."),
    ] = None
    jobs: Annotated[int, typer.Option(min=1, help="Number of parallel runs; they share the cores.")] = 1
    runs: RunsOption = RUNS
    as_json: JsonOption = False
    epochs: Annotated[int | None, typer.Option(help="Maximum number of epochs; short for --set epochs=N.")] = None

    def __post_init__(self) -> None:
        """Rejects the wrong kind of run early, before the slow import of torch."""
        from actbench.evaluation.kinds import check_pretrained

        check_start(self.from_run, self.runs, check_pretrained)


@app.command()
@shared_options
def glue(
    options: FinetuneOptions,
    tasks: Annotated[
        str,
        typer.Option(help="Comma-separated: cola,sst2,mrpc,stsb,qqp,mnli,qnli,rte,wnli; raft (all but wnli), or all."),
    ] = "all",
    data: Annotated[str, typer.Option(help="A folder with GLUE's TSV files, or 'hub' to download.")] = "hub",
) -> None:
    """Fine-tune on GLUE's tasks and score on their development sets.

    Example: actbench finetune glue --from bert-nano-local-raf-s0 --tasks cola,rte --data GLUE --train-size 100

    From a published model: actbench finetune glue --from hf:bert-base-uncased --activation raf --data GLUE
    """
    from actbench.data.tasks.glue import GROUPS, TASKS
    from actbench.data.tasks.table import own_table_in

    names = _task_names(tasks, list(TASKS), GROUPS)
    if len(names) == 1 and (folder := own_table_in(names[0], user_path(data))):
        log.info(
            f"{folder} lacks GLUE's columns, so it is read as your own table: actbench finetune table --data {folder}"
        )
        _finetune(options, {"finetune": "table", "data": str(folder)})
    else:
        _finetune(options, {"finetune": "glue", "tasks": names, "data": data})


@app.command()
@shared_options
def table(
    options: FinetuneOptions,
    data: Annotated[
        str, typer.Option(help="A CSV, TSV, JSON Lines or Parquet file, or a folder with train and validation files.")
    ],
    validation: Annotated[
        str | None, typer.Option(metavar="FILE", help="The validation table. Default: a fifth of the data is held out.")
    ] = None,
    text: Annotated[
        list[str] | None, typer.Option(metavar="COLUMN", help="The text column; give it twice for sentence pairs.")
    ] = None,
    label: Annotated[str | None, typer.Option(metavar="COLUMN", help="The label column.")] = None,
    kind: Annotated[
        str | None,
        typer.Option(
            metavar="classes|score",
            help="Classification (classes) or regression (score). Default: inferred from the labels.",
        ),
    ] = None,
    name: Annotated[
        str | None, typer.Option(help="The task's name in runs and reports. Default: the file's name.")
    ] = None,
) -> None:
    """Fine-tune on your own dataset: a table with one or two text columns and a label column.

    Labels are classes, as words or numbers, or regression scores. Columns with common names, such as text and label,
    are found automatically.

    Example: actbench finetune table --from bert-nano-local-raf-s0 --data reviews.csv --text review --label stars
    """
    keys = {"data": data, "validation": validation, "text": text or None, "label": label, "kind": kind, "name": name}
    _finetune(options, {"finetune": "table", **keys})


@app.command()
@shared_options
def probes(
    options: FinetuneOptions,
    tasks: Annotated[
        str, typer.Option(help="Comma-separated: probe_swap,probe_order,probe_overlap,probe_shuffle, or all.")
    ] = "all",
) -> None:
    """Fine-tune on built-in synthetic tasks, for a machine without GLUE. Their scores are not GLUE scores.

    Example: actbench finetune probes --from bert-nano-local-raf-s0 --train-size 100 --seeds 0-4
    """
    from actbench.data.tasks.probes import TASKS

    _finetune(options, {"finetune": "probes", "tasks": _task_names(tasks, list(TASKS), {"all": list(TASKS)})})


@app.command()
@shared_options
def squad(
    options: FinetuneOptions,
    version: Annotated[str, typer.Option(metavar="1.1|2.0", help="2.0 has questions without an answer.")] = "1.1",
    data: Annotated[
        str, typer.Option(help="A folder with train-v1.1.json and dev-v1.1.json (or v2.0), or 'hub' to download.")
    ] = "hub",
) -> None:
    """Fine-tune a BERT on SQuAD and score exact match and F1 on its development set.

    Example: actbench finetune squad --from bert-nano-local-raf-s0 --data SQUAD --train-size 100 --seeds 0-4
    """
    from actbench.data.tasks.squad import VERSIONS

    if version not in VERSIONS:
        raise BadInput(Problem(f"no SQuAD {version}", "--version", hint=unknown_name_hint(version, list(VERSIONS))))
    _finetune(options, {"finetune": VERSIONS[version], "data": data})


def _task_names(text: str, known: list[str], groups: Mapping[str, Sequence[str]]) -> list[str]:
    """Returns the tasks that --tasks names, with groups expanded. GLUE's spellings, such as SST-2, count too."""
    from actbench.activations.spelling import canonical_name

    valid = [*known, *groups]
    names = [canonical_name(name.strip(), valid) for name in text.split(",")]
    if unknown := [name for name in names if name not in valid]:
        raise BadInput(
            [Problem(f"unknown task '{name}'", "--tasks", hint=unknown_name_hint(name, valid)) for name in unknown]
        )
    return list(dict.fromkeys(task for name in names for task in groups.get(name, [name])))


def _finetune(options: FinetuneOptions, task_keys: dict[str, Any]) -> None:
    """Fine-tunes on the tasks and prints the scores. The options are validated before any task's data is loaded.

    `task_keys` specifies the tasks and their data, using the same keys as a downstream job in a study file.
    """
    from actbench.analysis.cohorts import grouped
    from actbench.analysis.grids import choose
    from actbench.analysis.suites import FinetuneResult, mean_over_tasks
    from actbench.evaluation.task_warnings import warn_of_results
    from actbench.store import Run
    from actbench.study.follow_ups import announce, check_data, plan_finetuning_runs

    follow_up, parent = _follow_up(options, task_keys), _parent(options)
    if not isinstance(parent, Run):
        from actbench.training.hf.import_model import import_model

        check_data(follow_up, parent.recipe)
        parent = import_model(parent)
    plans, grid = plan_finetuning_runs(parent, follow_up, options.runs), follow_up.grid
    announce(follow_up, options.runs, [parent.recipe])
    if not all(plan.run.is_finished for plan in plans):
        if options.jobs > 1:
            _train_in_jobs(plans, follow_up, options)
        else:
            from actbench.training.finetuning.finetune import finetune

            for _ in finetune(plans):
                pass
    tasks = list({plan.data.task.name: plan.data for plan in plans}.values())
    finished = [plan.run for plan in plans if plan.run.is_finished]
    by_task = grouped(finished, lambda run: run.info["task"]["name"]) if grid.axes else {}
    choices = {task: choose(runs, grid.axes) for task, runs in by_task.items()}
    not_chosen = {run.id for choice in choices.values() for run in choice.not_chosen}
    runs = [run for run in finished if run.id not in not_chosen]
    results: list[FinetuneResult] = [{"run": run.id, "seed": run.info["finetune_seed"], **run.summary} for run in runs]
    average = mean_over_tasks(results, [task.task.name for task in tasks])
    over_tasks = _over_tasks(tasks, average) if average else None
    if options.as_json:
        tried = [{"task": task, "points": choice.facts()} for task, choice in choices.items()]
        print_json({"results": results, "over_tasks": over_tasks, **({"grid": tried} if grid.axes else {})})
    else:
        _print_scores(tasks, runs, over_tasks, choices)
    for of_task in grouped(runs, lambda run: run.task).values():
        warn_of_results(of_task)
    unfinished = [plan.run for plan in plans if not plan.run.is_finished]
    by_reason = grouped(unfinished, lambda run: "left to another process" if run.status == "running" else "failed")
    if lines := [f"{reason}: {', '.join(run.id for run in group)}" for reason, group in by_reason.items()]:
        raise RunFailed("\n".join(lines))


def _follow_up(options: FinetuneOptions, task_keys: dict[str, Any]) -> AnyFinetuning:
    """Converts the options to a study's downstream job. --set overrides the dedicated options."""
    from actbench.config import FinetuneSettings, SquadSettings
    from actbench.config.finetuning import FinetuneGrid, SquadGrid, read_grid
    from actbench.config.reading.resolve import apply_overrides, validate
    from actbench.config.reading.yaml_source import Source
    from actbench.study.follow_ups import ClassificationFollowUp, SquadFollowUp, TableFollowUp

    size = options.train_size
    if size != "all" and not (size.isdecimal() and len(size) <= 18):
        raise BadInput(Problem(f"'{size}' is not a number of examples", "--train-size", hint="a number, or all"))
    values = {
        "protocol": options.protocol,
        "train_size": None if size == "all" else int(size),
        "tune": options.tune,
        "keep_weights": options.keep_weights or None,
        "epochs": options.epochs,
    }
    data = {key: value for key, value in values.items() if value is not None}
    source = Source(data, {key: f"--{key.replace('_', '-')}" for key in data})
    is_squad = task_keys["finetune"].startswith("squad")
    settings = validate(
        apply_overrides(source, options.settings or []), SquadSettings if is_squad else FinetuneSettings
    )
    grid = read_grid(options.grid or [], SquadGrid if is_squad else FinetuneGrid)
    section = {**task_keys, "seeds": parse_seeds(options.seeds), "settings": settings, "grid": grid}
    if task_keys["finetune"] == "table":
        return validate(Source(section, {key: f"--{key}" for key in task_keys}), TableFollowUp)
    return validate(Source(section), SquadFollowUp) if is_squad else validate(Source(section), ClassificationFollowUp)


def _train_in_jobs(plans: Sequence[FinetunePlan], follow_up: AnyFinetuning, options: FinetuneOptions) -> None:
    """Trains the unfinished runs in several processes that share the cores. The results are in the runs' folders.

    Raises Interrupted after a signal; finished runs are kept.
    """
    from actbench.study.launchers import run_tasks
    from actbench.study.launchers.local import LocalLauncher
    from actbench.study.tasks import Task, TaskResult
    from actbench.training.finetuning.plan import HOW_TO_RESUME

    unfinished = [plan.run.id for plan in plans if not plan.run.is_finished]
    chunks = [tuple(unfinished[i :: options.jobs]) for i in range(min(options.jobs, len(unfinished)))]
    parent = str(plans[0].parent.folder.resolve())
    tasks = [Task(f"finetune {follow_up.finetune}", chunk, parent=parent, follow_up=follow_up) for chunk in chunks]

    def ended(task: Task, result: TaskResult) -> list[Task]:
        if result.failure is not None:
            log.error(f"{task.title}: {result.reason}")
        return []

    run_tasks(LocalLauncher(options.runs, None, options.jobs), tasks, ended, f"stopped; {HOW_TO_RESUME}")


def _parent(options: FinetuneOptions) -> Run | ImportPlan:
    """The run to fine-tune, or the plan to import a pretrained checkpoint."""
    from actbench.training.hf.import_model import PREFIX, plan_checkpoint
    from actbench.training.warm_start import find_parent

    activation = options.activation
    if options.from_run.startswith(PREFIX):
        if activation is not None and not activation.lstrip().startswith("{"):
            activation = json.dumps({"name": activation.strip()}, ensure_ascii=False)
        changes = [] if activation is None else [f"model.activation={activation}"]
        return plan_checkpoint(options.from_run, changes, options.runs)
    if activation is not None:
        hint = f"--from {PREFIX}MODEL allows a swap; a run keeps the activation it was trained with"
        raise BadInput(Problem("only a pretrained checkpoint can change its activation", "--activation", hint=hint))
    return find_parent(options.from_run, options.runs)


class OverTasks(TypedDict):
    """The mean score over tasks, and which tasks are synthetic stand-ins or use only a subset of the published data."""

    tasks: list[str]
    mean: float
    sd: float | None
    seeds: int
    stand_ins: list[str]
    subsets: list[str]
    evaluation_sets: dict[str, list[str]]


def _over_tasks(tasks: Sequence[TaskData], average: Spread) -> OverTasks:
    return {
        "tasks": [data.task.name for data in tasks],
        "mean": average.mean,
        "sd": average.sd,
        "seeds": average.seeds,
        "stand_ins": [data.task.name for data in tasks if data.task.stand_in],
        "subsets": [data.task.name for data in tasks if data.facts.get("subset")],
        "evaluation_sets": {data.task.name: list(data.evaluation) for data in tasks},
    }


def _print_scores(
    tasks: Sequence[TaskData], runs: Sequence[Run], over_tasks: OverTasks | None, choices: Mapping[str, Choice]
) -> None:
    """Prints a row for each task, metric and evaluation set, and then the mean over tasks, if there is one.

    For a task with a grid search in `choices`, also prints how many grid points were tried and which was chosen.
    """
    from actbench.analysis.suites import how_counted

    rows = []
    for data in tasks:
        task, choice = data.task, choices.get(data.task.name)
        name = f"{task.name} (stand-in)" if task.stand_in else task.name
        chosen = [str(choice.points), choice.chosen.description] if choice else []
        for evaluation_set in data.evaluation:  # MNLI has two sets, of which one may be absent
            for metric in dict.fromkeys([*task.metrics, task.headline]):
                scores = [run.scores[evaluation_set][metric] for run in runs if run.task == task.name]
                where = metric if evaluation_set == "dev" else f"{metric} ({evaluation_set})"
                values = [mean(scores) if scores else None, stdev(scores) if len(scores) > 1 else None, len(scores)]
                rows.append([name, where, *values, *chosen])
    if over_tasks:
        rows.append([f"mean over {len(tasks)} tasks", "", over_tasks["mean"], over_tasks["sd"], over_tasks["seeds"]])
    heads = ["task", "metric", "mean", "sd", "seeds", *(["points", "chosen"] if choices else [])]
    print_rows(heads, [[readable("score", cell) for cell in [*row, *[None] * (len(heads) - len(row))]] for row in rows])
    if over_tasks:
        remarks = dict.fromkeys(over_tasks["subsets"], " (a subset of the published set)")
        remarks |= dict.fromkeys(over_tasks["stand_ins"], " (stand-in)")
        names = [f"{name}{remarks.get(name, '')}" for name in over_tasks["tasks"]]
        print(f"The mean is over {', '.join(names)}. {how_counted(over_tasks['evaluation_sets'])}")
    elif subsets := [data.task.name for data in tasks if data.facts.get("subset")]:
        log.info(f"{', '.join(subsets)}: a subset of the published set")
