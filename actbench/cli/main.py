"""The `actbench` command. Each subcommand has its own file and imports heavy dependencies lazily."""

import contextlib
import errno
import os
import re
import sys
from collections.abc import Callable, Collection
from itertools import pairwise
from typing import Any

import typer
from typer.core import TyperCommand

from actbench import __version__
from actbench.cli import (
    activations,
    analyze,
    bench,
    compare,
    data,
    evaluate,
    finetune,
    generate,
    init,
    plot,
    pretrain,
    recipe,
    runs,
    study,
    try_,
    verdict,
)
from actbench.cli.help import Group, Overview
from actbench.cli.output import escaped_output
from actbench.errors import ActbenchError, BadInput, Interrupted, Problem, say
from actbench.training.runtime.machine import (
    is_out_of_memory,
    keep_freed_memory,
    keep_threads_within_quota,
    let_threads_sleep,
)

COMMANDS: dict[str, Callable[..., None] | typer.Typer] = {
    "init": init.init,
    "pretrain": pretrain.pretrain,
    "finetune": finetune.app,
    "eval": evaluate.app,
    "generate": generate.generate,
    "analyze": analyze.app,
    "compare": compare.compare,
    "plot": plot.app,
    "activations": activations.app,
    "data": data.app,
    "recipe": recipe.app,
    "runs": runs.app,
    "study": study.app,
    "bench": bench.app,
    "try": try_.try_,
    "verdict": verdict.verdict,
}
# Other tools' options, and their equivalents here: (for pre-training, for fine-tuning).
OTHER_TOOLS = {
    "config": ("--recipe {}", ""),
    "model": ("--recipe {}", "--from {}"),
    "model_name_or_path": ("--from hf:{}", "--from hf:{}"),
    "output_dir": ("--runs {}", "--runs {}"),
    "learning_rate": ("--set optimizer.lr={}", "--set lr={}"),
    "batch_size": ("--set batch.sequences={}", "--set batch_size={}"),
    "per_device_train_batch_size": ("--set batch.sequences={}", "--set batch_size={}"),
    "gradient_accumulation_steps": ("--set batch.accumulate={}", "--set accumulate={}"),
    "max_grad_norm": ("--set optimizer.clip_norm={}", "--set clip_norm={}"),
    "max_seq_length": ("--set batch.length={}", "--set length={}"),
    "max_steps": ("--set budget.steps={}", ""),
    "epochs": ("--set budget.steps=N", ""),
    "num_train_epochs": ("--set budget.steps=N", "--epochs {}"),
    "warmup_ratio": ("--set schedule.warmup_fraction={}", "--set warmup_fraction={}"),
    "activation": ("--set model.activation.name={}", ""),
}
# A command that has one of these options also accepts its synonym.
SYNONYMS = {"--against": "--baseline", "--baseline": "--against", "--out": "--output", "--output": "--out"}
# These options accept scientific notation, such as 1e3 for 1000.
COUNTS = (
    *("--steps", "--epochs", "--rounds", "--seed", "--limit", "--max-tokens"),
    *("--train-size", "--batch-size", "--sequences", "--vocabulary", "--width"),
)


class Command(TyperCommand):
    """A command that accepts SYNONYMS, ~ in paths and 1e3 for 1000, and has hints for other tools' options."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parses the arguments.

        Raises BadInput, with the equivalent as a hint, if an option belongs to another tool or is really a --set key.
        """
        options = {name for parameter in self.params for name in (*parameter.opts, *parameter.secondary_opts)}
        words = [_expanded(word, previous) for previous, word in pairwise(["", *args])]
        words = [_with_own_name(word, options) for word in words]
        as_typed = dict(zip(words, args, strict=True))
        if "--set" in options:
            _refuse_other_tools_options(words, options, ctx.command_path.split())
        rest = super().parse_args(ctx, words)
        if prompt := ctx.params.get("prompt"):  # text, not a path
            ctx.params["prompt"] = as_typed[prompt]
        return rest


def _with_own_name(word: str, options: Collection[str]) -> str:
    """Replaces a synonym with the name that the option has in this command."""
    option, equals, value = word.partition("=")
    if option not in options and SYNONYMS.get(option) in options:
        return f"{SYNONYMS[option]}{equals}{value}"
    return word


def _refuse_other_tools_options(words: list[str], options: Collection[str], command: list[str]) -> None:
    """Raises BadInput for an unknown option that has an equivalent here, and suggests the equivalent."""
    for word, following in pairwise([*words, ""]):
        option, _, value = word.partition("=")
        if not option.startswith("--") or option in {*options, "--", "--help"}:
            continue
        if not value and not following.startswith("-"):
            value = following
        equivalent = _translation(option[2:].replace("-", "_"), command).format(value or "VALUE")
        if equivalent.partition(" ")[0] in options:
            raise BadInput(Problem("no such option", option, hint=equivalent))


def _expanded(word: str, previous: str) -> str:
    """Expands a leading ~ in a value, and writes out a count such as 1e3 as 1000.

    The ~ is also expanded in the form --runs=~/runs, which shells leave unchanged.
    """
    option, equals, value = word.partition("=") if word.startswith("--") else ("", "", word)
    if (option or previous) in COUNTS and re.fullmatch(r"\d+(\.\d+)?[eE]\+?\d\d?", value):
        value = str(int(float(value))) if float(value).is_integer() else value
    return f"{option}{equals}{os.path.expanduser(value)}"  # noqa: PTH111 (Path would alter a URL)


def _translation(name: str, command: list[str]) -> str:
    """The equivalent of another tool's option, as in "--set optimizer.lr={}" for lr; "" if there is none."""
    from actbench.config import FinetuneSettings, Recipe
    from actbench.config.reading.problems import find_key

    if "activations" in command:  # there, --set takes an activation's options, not recipe keys
        return ""
    finetunes = "finetune" in command
    key = find_key(name, FinetuneSettings if finetunes else Recipe)
    return OTHER_TOOLS.get(name, ("", ""))[finetunes] or (f"--set {key}={{}}" if key else "")


def _version(value: bool) -> None:
    if value:
        print(f"actbench {__version__}")
        raise typer.Exit


def _root(
    version: bool = typer.Option(False, "--version", callback=_version, is_eager=True, help="Print the version."),
) -> None:
    pass


def command(groups: Collection[str]) -> typer.Typer:
    """Builds the CLI with subcommands for `groups` only; the other groups get just their help text.

    Building every subcommand's options would double the start-up time.
    """
    app = typer.Typer(
        name="actbench",
        cls=Overview,
        help="What does the activation function do to a Transformer, and is the difference real?",
        no_args_is_help=True,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,  # plain help: importing rich would double the start-up time
        context_settings={"max_content_width": 120, "help_option_names": ["--help", "-h"]},
    )
    app.callback()(_root)
    for name, entry in COMMANDS.items():
        if isinstance(entry, typer.Typer):
            group = entry if name in groups else typer.Typer(help=entry.info.help)
            for subcommand in group.registered_commands:
                subcommand.cls = Command
            app.add_typer(group, name=name, cls=Group)
        else:
            app.command(name, cls=Command)(entry)
    return app


app = command(COMMANDS)


def main() -> None:
    """Runs the command. Exits with 0 on success, 1 if a run failed, 2 on bad input, and 128 + n after signal n."""
    keep_freed_memory()
    keep_threads_within_quota()
    let_threads_sleep()
    group = next((word for word in sys.argv[1:] if not word.startswith("-")), "")
    try:
        with escaped_output():
            command(COMMANDS if "_ACTBENCH_COMPLETE" in os.environ else [group])()
    except Interrupted as stopped:
        say(str(stopped))
        sys.exit(stopped.exit_code)
    except ActbenchError as error:
        say(f"error: {error}" if "\n" not in str(error) else f"errors:\n{error}")
        sys.exit(error.exit_code)
    except BrokenPipeError:
        sys.stderr.close()
        sys.exit(0)
    except (RuntimeError, MemoryError) as error:
        if "home directory" in str(error):  # pathlib's error message
            say("error: you have no home folder (set HOME, or ACTBENCH_CACHE to the folder for prepared data)")
            sys.exit(2)
        if not is_out_of_memory(error):
            raise
        say("error: out of memory (free some memory, or use a smaller model or shorter sequences)")
        sys.exit(1)
    except OSError as error:
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
        if error.filename is not None:
            say(f"error: {error.filename}: {error.strerror}")
            sys.exit(1 if is_full else 2)
        if not is_full:
            raise
        with contextlib.suppress(OSError):  # close stdout here, or flushing it at exit would fail too
            sys.stdout.close()
        say(f"error: cannot write any more: {error.strerror}")
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(130)
