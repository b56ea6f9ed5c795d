"""Maps each CSV file in docs/results/record/ to its study, and reads a model's set-up from its recipe."""

from dataclasses import dataclass
from functools import cache
from itertools import product
from json import dumps
from pathlib import Path
from typing import NamedTuple

from costs import BERT_VOCABULARY
from study_tables import read_study

from actbench.config import load_recipe
from actbench.config.shipped import find_file
from actbench.nn.size import size
from actbench.report.numbers import millions
from actbench.study.schema import keys_of

BERT, GPT, MIXTURE = "BERT", "decoder", "mixture of experts"  # the values of `kind` in tests.csv
BOOKS, LIBRARY, MIXED_TEXT = "twenty books", "387 books", "books and Wikipedia"
BUILT_IN, DOCUMENTATION = "built-in", "Python's documentation"  # the second was the built-in corpus up to 0.8
SIZE_STUDIES = ("raft-sizes", "polycom-sizes")  # each trains one architecture at several widths


class Setup(NamedTuple):
    """An experiment's model and training budget. The fields are columns of tests.csv.

    `parameters` is within 1% of the parameter count with any of the activations.
    """

    kind: str
    parameters: int
    layers: int
    width: int
    sequence_length: int
    optimizer: str
    start: str
    steps: int
    tokens_a_parameter: float

    @property
    def description(self) -> str:
        """The model's label in tables, as in "GPT, 0.16 M parameters, 2,800 steps"."""
        architecture = "GPT" if self.kind == GPT else self.kind
        return f"{architecture}, {millions(self.parameters)} parameters, {self.steps:,} steps"


@dataclass(frozen=True)
class Source:
    """The rows of NAME-runs.csv, with NAME-follow-ups.csv and NAME-curves.csv where those exist.

    The runs come from the study NAME, unless `studies` names others. `text` is the training corpus. `more` names files
    with further runs of the same experiments. A `remark` excludes the experiments from pooling, and gives the reason.
    """

    name: str
    text: str = DOCUMENTATION
    studies: tuple[str, ...] = ()
    more: tuple[str, ...] = ()
    remark: str = ""

    @property
    def files(self) -> list[dict]:
        """The parsed YAML file of each study."""
        return [read_study(name) for name in self.studies or (self.name,)]

    def setup(self, model: str) -> Setup:
        """Returns the model's set-up. A note in parentheses, as in "gpt-nano (repeated)", is ignored."""
        name = model.partition(" (")[0]
        if name in WITHOUT_STUDY:
            return setup_of(*WITHOUT_STUDY[name])
        return next(setups[name] for setups in map(_setups, self.studies or (self.name,)) if name in setups)


WITHOUT_STUDY = {"gpt-repeating": ("femto/gpt-lasting",)}  # benchmarks/repeats.py trains it
SOURCES = [
    Source("findings"),
    Source("findings-built-in", BUILT_IN, studies=("findings",)),
    # RAFT
    Source("raft-length"),
    Source("raft-narrow"),
    Source("raft-tasks", BOOKS),
    Source("raft-draws", BOOKS),
    Source("raft-sizes", LIBRARY),
    Source("raft-decay", BOOKS, remark="other settings of RAF, paired with the runs of raft-tasks"),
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
    Source("polynorm-tuned", LIBRARY),
    Source("polycom-sizes", LIBRARY),
    # Comparisons of many activations
    Source("gates", studies=("gates", "controls-quiet")),
    Source("league-long", BOOKS, studies=("league-long", "league-long-checks")),
    Source("league-deep", BOOKS),
    Source("league-deep-raf", BOOKS),
    Source("league-bert"),
    Source("league", MIXED_TEXT, studies=("league", "league-wider")),
    Source("reproduce"),
    Source("formula", BOOKS),
    Source("formula-muon", BOOKS),
    Source(
        "formula-screening", studies=("formula-muon",), remark="used to select a formula for the study formula-muon"
    ),
    # The GPTs of `try`
    Source("transfer-lasting"),
    Source("transfer-lasting-built-in", BUILT_IN, studies=("transfer-lasting",)),
    Source("length", more=("try-relu2", "try-x-gelu")),
    Source("try-x-gelu-built-in", BUILT_IN, studies=("controls-quiet", "length")),
    Source("length-doubled"),
    Source("lasting-rate"),
    Source("repeats", f"a quarter of {DOCUMENTATION}", studies=("transfer-lasting",)),
    Source("ladder-lasting"),
    Source("ladder-lasting-higher-rate", studies=("ladder-lasting",)),
    Source("ladder", BOOKS),
    Source("ladder-higher-rate", BOOKS, studies=("ladder",)),
    Source("try-first-look", studies=("controls-quiet",)),
    Source("try", studies=("controls-quiet",), remark="repeats the seeds of the study length on another machine"),
    Source("controls-quiet"),
    Source("controls"),
    Source("transfer", studies=("transfer", "transfer-longer")),
    Source("transfer-quiet"),
    Source("exchange"),
]


@cache
def setup_of(recipe_file: str | Path, *changes: str) -> Setup:
    """Returns the set-up of a recipe. `changes` are overrides in the form that --set takes."""
    recipe = load_recipe(Path(recipe_file), changes)
    model, steps = recipe.model, recipe.total_steps
    assert steps is not None
    vocabulary = BERT_VOCABULARY if recipe.tokenizer.file else recipe.tokenizer.vocab_size
    parameters = size(model, vocabulary, recipe.batch.length)["parameters"]
    if model.family == "bert":
        kind, start = BERT, "plain" if model.attention_start == "random" else "local"
    else:
        kind, start = MIXTURE if model.moe else GPT, "quiet" if model.init_outputs == "zero" else "plain"
    optimizer = {"adamw": "AdamW", "muon": "Muon"}[recipe.optimizer.kind]
    tokens_per_parameter = round(steps * recipe.tokens_per_step / parameters, 1)
    shape = model.n_layers, model.d_model, recipe.batch.length
    return Setup(kind, parameters, *shape, optimizer, start, steps, tokens_per_parameter)


@cache
def _setups(study: str) -> dict[str, Setup]:
    """Returns the set-up of each model of a study, by recipe name. This is much faster than planning the study."""
    setups: dict[str, Setup] = {}
    for experiment in read_study(study)["experiments"]:
        file = find_file(experiment["recipe"], find_file(study).parent)
        axes = {key: values for key, values in experiment["axes"].items() if key != "seed" and "activation" not in key}
        for values in product(*axes.values()):
            changes: list[str] = []
            for keys, value in zip(map(keys_of, axes), values, strict=True):
                of_keys = value if len(keys) > 1 else [value]
                changes += [f"{key}={dumps(each)}" for key, each in zip(keys, of_keys, strict=True)]
            setups.setdefault(load_recipe(file, changes).name, setup_of(file, *changes))
    return setups
