"""The models in which a trial compares its activations: two lengths, or what its options choose."""

from dataclasses import dataclass, replace
from functools import cached_property
from operator import attrgetter
from pathlib import Path

from actbench.config import Recipe, load_recipe
from actbench.errors import BadInput, Problem
from actbench.report.numbers import count
from actbench.training.runtime.footprint import parameters

DECODERS = {"muon": Path("femto/gpt-quiet"), "adamw": Path("femto/gpt-quiet-adamw")}  # of `try`, by optimiser
LONG_DECODERS = {"muon": Path("femto/gpt-lasting"), "adamw": Path("femto/gpt-lasting-adamw")}  # for its verdict
HIGHER_RUNGS = tuple(Path("ladder", name) for name in ("430k", "13m", "35m", "110m"))  # the long runs are the first
PLAIN_DECODER = Path("femto/gpt")  # for changes that the DECODERS cannot take
LONGER = 4  # times the tokens, in a thorough trial


@dataclass(frozen=True)
class Setting:
    """A recipe's file and overrides of it. `title` tells it from the trial's other settings, as in "with Muon"."""

    file: Path
    changes: tuple[str, ...]
    title: str = ""

    @cached_property
    def recipe(self) -> Recipe:
        """The recipe, before an activation is put into it."""
        return load_recipe(self.file, self.changes)

    def changed(self, title: str, *changes: str) -> "Setting":
        """The setting with further overrides."""
        return Setting(self.file, (*self.changes, *changes), title)


def budget_of(steps: int) -> list[str]:
    """The overrides that replace any budget by these steps."""
    return ["budget.tokens=", "budget.minutes=", f"budget.steps={steps}"]


def optimizer_of(decoder: Path) -> str | None:
    """The value of --optimizer that chooses this file; None if it is none of try's own decoders."""
    return next((kind for kind in DECODERS if decoder in (DECODERS[kind], LONG_DECODERS[kind])), None)


def shipped_name(file: Path) -> Path:
    """The name of try's own decoder if the file has the same recipe, as a copy has; otherwise the file."""
    try:
        recipe = load_recipe(file)
    except BadInput:  # it may be complete only with --set
        return file
    return next((own for own in (*DECODERS.values(), *LONG_DECODERS.values()) if load_recipe(own) == recipe), file)


def two_lengths(first: Setting) -> list[Setting]:
    """The usual trial: one of the DECODERS for a first look, and the same model with a long schedule."""
    long = Setting(LONG_DECODERS[str(optimizer_of(first.file))], first.changes, "in the long runs")
    if long.recipe.name == first.recipe.name:  # --set has named both, and a setting's runs are found by its name
        long = long.changed(long.title, f"name={first.recipe.name}-long")
    return [first.changed("at the first look"), long]


def doubling_widths(first: Setting, sizes: int) -> list[Setting]:
    """`--sizes`: each model is twice as wide as the one before."""
    settings = [first]
    for _ in range(1, sizes):
        model = settings[-1].recipe.model
        keys = ("d_model", "n_heads", "moe.d_expert" if getattr(model, "moe", None) else "d_ff")
        wider = [f"model.{key}={2 * attrgetter(key)(model)}" for key in keys]
        settings.append(
            settings[-1].changed("at twice the width", *wider, f"name={first.recipe.name}-{2 * model.d_model}")
        )
    return settings


def with_controls(first: Setting) -> list[Setting]:
    """`--thorough`: the model as it is, trained for longer, twice as wide, and with the other optimiser."""
    recipe = first.recipe
    if recipe.total_steps is None:
        raise BadInput(Problem("needs a budget in steps or tokens", "--thorough", hint="--steps 1000"))
    longer = [*budget_of(LONGER * recipe.total_steps), f"name={recipe.name}-longer"]
    longer.append(f"validation.every_steps={LONGER * recipe.validation.every_steps}")
    other, title = ("adamw", "with AdamW") if recipe.optimizer.kind == "muon" else ("muon", "with Muon")
    return [
        first.changed("at its best rate"),
        first.changed(f"at {LONGER} times the tokens", *longer),
        doubling_widths(first, 2)[1],
        first.changed(title, f"optimizer.kind={other}", "optimizer.muon_lr=", f"name={recipe.name}-{other}"),
    ]


def ladder_from(first: Setting, n_rungs: int) -> list[Setting]:
    """`--ladder`: one of the LONG_DECODERS, and the higher rungs with its overrides.

    The rungs with Muon take the first one's optimiser. Those with AdamW follow a published recipe, and keep it.
    """
    optimizer = first.recipe.optimizer
    suffix = first.recipe.name.removeprefix(load_recipe(LONG_DECODERS["muon"]).name)
    rungs = [first]
    for file in HIGHER_RUNGS[: n_rungs - 1]:
        shipped = load_recipe(file)
        follows_first = shipped.optimizer.kind == "muon"
        kind = optimizer.kind if follows_first else shipped.optimizer.kind
        # A rate that suits the first rung is too high for the top ones, so they keep their ratio to it.
        usual_rate = load_recipe(LONG_DECODERS["muon"] if follows_first else first.file).optimizer.lr
        rate = optimizer.lr / usual_rate * shipped.optimizer.lr
        name = shipped.name + (suffix if follows_first else "")  # or either optimiser would train the same runs anew
        own = (f"optimizer.kind={kind}", f"optimizer.lr={rate:.3g}", f"name={name}")
        at_least = max(first.recipe.batch.accumulate, shipped.batch.accumulate)
        rungs.append(_accumulating(Setting(file, (*first.changes, *own)), at_least))
    return [replace(rung, title=_title_of_rung(rung.recipe, first.recipe)) for rung in rungs]


def _accumulating(rung: Setting, at_least: int) -> Setting:
    """The rung with that many micro-batches, or with the next number that divides its batch."""
    sequences = rung.changed("", "batch.accumulate=1").recipe.batch.sequences
    parts = next((parts for parts in range(at_least, sequences) if sequences % parts == 0), sequences)
    return rung.changed("", f"batch.accumulate={parts}")


def _title_of_rung(recipe: Recipe, first: Recipe) -> str:
    """Its size, and its text where that is another: a change of the difference may come from either."""
    text = "" if recipe.corpus.source == first.corpus.source else " on other text"
    return f"at {count(parameters(recipe))} parameters{text}"
