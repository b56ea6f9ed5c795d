"""Says which study each file of rows in docs/results/record/ is from, and reads a model's set-up from its recipe."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from itertools import product
from json import dumps
from pathlib import Path
from typing import NamedTuple

from costs import BERT_VOCABULARY
from study_tables import stated

from actbench.config import load_recipe
from actbench.config.shipped import find_file
from actbench.nn.size import size

BERT, DECODER, MIXTURE = "BERT", "decoder", "mixture of experts"
BOOKS, MIXED_TEXT = "twenty books", "books and Wikipedia"


class Setup(NamedTuple):
    """What a test was made in. The parameters are within 1 % for all activations."""

    kind: str
    parameters: int
    layers: int
    width: int
    sequence_length: int
    optimizer: str
    start: str
    steps: int
    tokens_a_parameter: float


@dataclass(frozen=True)
class Source:
    """The rows of NAME-runs.csv, with NAME-follow-ups.csv and NAME-curves.csv where those exist.

    They are of the study NAME, unless `studies` names others. `more` are files that hold further runs of the same
    tests. A `remark` keeps the tests out of every pooled figure.
    """

    name: str
    text: str = "built-in"
    studies: tuple[str, ...] = ()
    more: tuple[str, ...] = ()
    remark: str = ""

    @property
    def files(self) -> list[dict]:
        """Its studies' files, as data."""
        return [stated(name) for name in self.studies or (self.name,)]

    def setup(self, model: str) -> Setup:
        """A model's name may end in a remark, as in "gpt-nano (repeated)"."""
        name = model.partition(" (")[0]
        if name in WITHOUT_STUDY:
            return setup_of(*WITHOUT_STUDY[name])
        return next(setups[name] for setups in map(_setups, self.studies or (self.name,)) if name in setups)


WITHOUT_STUDY = {"gpt-repeating": ("femto/gpt-lasting",)}  # benchmarks/repeats.py trains it
SOURCES = [
    Source("findings"),
    # RAFT
    Source("raft-length"),
    Source("raft-narrow"),
    Source("raft-tasks", BOOKS),
    Source("raft-draws", BOOKS),
    Source("raft-decay", BOOKS, remark="other settings of RAF, against the runs of raft-tasks"),
    Source("raft-glue"),
    Source("raft-local", BOOKS),
    Source("raft-cola", BOOKS),
    Source("raft-claim"),
    Source("raft-coefficients"),
    Source("raft-nano", studies=("raft",)),
    # PolyCom
    Source("polycom-verdicts", BOOKS),
    Source("polycom-zero-shot"),
    Source("polycom-claims", BOOKS),
    Source("polycom-claims-long", BOOKS),
    Source("polycom-claims-moe", BOOKS),
    Source("polynorm-tuned", "387 books"),
    # Many functions
    Source("gates", studies=("gates", "controls-quiet")),
    Source("league-long", BOOKS, studies=("league-long", "league-long-checks")),
    Source("league-deep", BOOKS),
    Source("league-deep-raf", BOOKS),
    Source("league-bert"),
    Source("league", MIXED_TEXT, studies=("league", "league-wider")),
    Source("reproduce"),
    Source("formula", BOOKS),
    Source("formula-muon", BOOKS),
    Source("formula-screening", studies=("formula-muon",), remark="chose a formula for formula-muon"),
    # The decoders of `try`
    Source("transfer-lasting"),
    Source("length", more=("try-relu2", "try-x-gelu")),
    Source("length-doubled"),
    Source("lasting-rate"),
    Source("repeats", "a quarter of the built-in", studies=("transfer-lasting",)),
    Source("ladder-lasting"),
    Source("ladder-lasting-higher-rate", studies=("ladder-lasting",)),
    Source("ladder", BOOKS),
    Source("ladder-higher-rate", BOOKS, studies=("ladder",)),
    Source("try-first-look", studies=("controls-quiet",)),
    Source("try", studies=("controls-quiet",), remark="the seeds of length, on another machine"),
    Source("controls-quiet"),
    Source("controls"),
    Source("transfer", studies=("transfer", "transfer-longer")),
    Source("transfer-quiet"),
    Source("exchange"),
]


@cache
def setup_of(recipe_file: str | Path, *changes: str) -> Setup:
    """The set-up of a recipe, with changes as for --set."""
    recipe = load_recipe(Path(recipe_file), changes)
    model, steps = recipe.model, recipe.total_steps
    assert steps is not None
    vocabulary = BERT_VOCABULARY if recipe.tokenizer.file else recipe.tokenizer.vocab_size
    parameters = size(model, vocabulary, recipe.batch.length)["parameters"]
    if model.family == "bert":
        kind, start = BERT, "plain" if model.attention_start == "random" else "local"
    else:
        kind, start = MIXTURE if model.moe else DECODER, "quiet" if model.init_outputs == "zero" else "plain"
    optimizer = {"adamw": "AdamW", "muon": "Muon"}[recipe.optimizer.kind]
    length = round(steps * recipe.tokens_per_step / parameters, 1)
    return Setup(kind, parameters, model.n_layers, model.d_model, recipe.batch.length, optimizer, start, steps, length)


@cache
def _setups(study: str) -> dict[str, Setup]:
    """Each model of a study, by its recipe's name. Planning all its runs would take far longer."""
    setups: dict[str, Setup] = {}
    for experiment in stated(study)["experiments"]:
        file = find_file(experiment["recipe"], find_file(study).parent)
        axes = {key: values for key, values in experiment["axes"].items() if key != "seed" and "activation" not in key}
        for values in product(*axes.values()):
            changes: Sequence[str] = [f"{key}={dumps(value)}" for key, value in zip(axes, values, strict=True)]
            setups.setdefault(load_recipe(file, changes).name, setup_of(file, *changes))
    return setups
