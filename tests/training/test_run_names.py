"""The names of runs never change: a stored run is found again by its name. run_names.yaml pins them.

A name leaves out the keys that are at their default, so the defaults are pinned too. With another default, another
training would get the old name.
"""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from actbench.activations import get
from actbench.activations.validation import options_model
from actbench.config import FinetuneSettings, SquadSettings, load_recipe
from actbench.config.reading.resolve import read_chain, validate
from actbench.config.shipped import shipped
from actbench.legacy.compat import folder_of
from actbench.legacy.trial_names import hashed_yaml
from actbench.store.index import flat
from actbench.study import Study
from actbench.training.finetuning.plan import FinetunePlan
from actbench.trial.request import Trial

PINNED = yaml.safe_load(Path(__file__).with_name("run_names.yaml").read_text(encoding="utf-8"))
SETTINGS = {"sst2": FinetuneSettings, "squad": SquadSettings}
OWN_FILE = "def cube(x):\n    return x**3\n"
SHORTEST_RECIPE = {"name": "r", "corpus": {"source": "builtin"}, "batch": {}, "budget": {"steps": 1}}


def pretraining_name(arguments, runs):
    """`arguments` are a shipped recipe and its overrides. The tokens are only a fixed hash."""
    name, *overrides = arguments.split()
    recipe = load_recipe(Path(name), overrides)
    tokens = SimpleNamespace(hash="tokens", facts={})
    set_facts = {set_name: {"hash": set_name} for set_name in recipe.validation.sets}
    return folder_of(recipe, runs, tokens, set_facts).name


def finetuning_name(arguments, runs):
    """`arguments` are a task, "gelu" or "raf" for the parent's activation, and settings."""
    task, activation, *overrides = arguments.split()
    settings = {}
    for override in overrides:
        key, value = override.split("=")
        settings[key] = yaml.safe_load(value)
    return name_with(SETTINGS[task](**settings), task, activation, runs)


def protocol_hashes(protocol, runs):
    """The hashes in the names of a shipped protocol's fine-tunings of RAF: one for each distinct set of settings."""
    hashes = []
    for experiment in validate(read_chain(Path(protocol)), Study).experiments:
        for follow_up in experiment.follow_ups:
            if hasattr(follow_up, "settings"):
                hashes.append(name_with(follow_up.settings, "task", "raf", runs).rpartition("-")[2])
    return " ".join(dict.fromkeys(hashes))


def name_with(settings, task, activation, runs):
    """The parent's weights and the task's examples are only fixed hashes."""
    parent = SimpleNamespace(id=activation, manifest={"files": {"model.safetensors": "weights"}})
    splits = {"train": {"examples_sha256": "train"}, "dev": {"examples_sha256": "dev"}}
    data = SimpleNamespace(task=SimpleNamespace(name=task), facts={"splits": splits}, has_outer_space=False)
    plan = FinetunePlan(parent, data, settings, 1, runs, coefficients_learn=activation == "raf")
    return plan.folder.name


def defaults(subject, write):
    """The defaults of a model family's recipe, of a task's settings, or of an activation's options, by dotted key."""
    if subject in SETTINGS:
        return SETTINGS[subject]().model_dump(mode="json")
    if subject not in ("bert", "gpt"):
        options = {key: field.default for key, field in options_model(get(subject)).model_fields.items()}
        return json.loads(json.dumps(options, default=str))
    model = {"family": subject, "n_layers": 2, "d_model": 64, "n_heads": 2}
    if subject == "bert":
        sections = {"model": model | {"d_ff": 256}, "tokenizer": {"kind": "wordpiece"}}
    else:
        sections = {"model": model | {"moe": {"experts": 4, "top_k": 1, "d_expert": 64}}, "tokenizer": {}}
    path = write(json.dumps(SHORTEST_RECIPE | sections))
    values = dict(flat(load_recipe(path).model_dump(mode="json")))
    return json.loads(json.dumps(values))


def test_every_shipped_recipe_and_protocol_is_pinned():
    files = {name for name, path in shipped().items() if "studies" not in path.parts[-3:]}
    assert files <= {*PINNED["pretraining"], *PINNED["protocols"]}


@pytest.mark.parametrize("arguments", PINNED["pretraining"])
def test_a_pretraining_run_keeps_its_name(arguments, tmp_path, write):
    write(OWN_FILE, "own.py")
    assert pretraining_name(arguments, tmp_path) == PINNED["pretraining"][arguments]


@pytest.mark.parametrize("arguments", PINNED["finetuning"])
def test_a_finetuning_run_keeps_its_name(arguments, tmp_path):
    assert finetuning_name(arguments, tmp_path) == PINNED["finetuning"][arguments]


@pytest.mark.parametrize("protocol", PINNED["protocols"])
def test_the_finetunings_of_a_shipped_protocol_keep_their_names(protocol, tmp_path):
    assert protocol_hashes(protocol, tmp_path) == PINNED["protocols"][protocol]


def test_a_trial_keeps_its_name():
    assert Trial(("relu2",), ("gelu", "swiglu"), minutes=10.0).name == "try-relu2-86b0b358"


def test_a_key_that_is_newer_than_try_is_in_a_trials_name_unless_it_is_at_its_default():
    def batch(*changes):
        return yaml.safe_load(hashed_yaml(load_recipe(Path("femto/gpt"), changes)))["batch"]

    assert "echo" not in batch("batch.echo=0.0") and batch("batch.echo=0.5") == batch() | {"echo": 0.5}


def test_a_trial_that_starts_from_a_run_hashes_only_the_released_keys_of_its_start():
    recipe = load_recipe(Path("femto/gpt"), ["start={run: parent, weights: abc}"])
    assert yaml.safe_load(hashed_yaml(recipe))["start"] == {"run": "parent", "weights": "abc"}


@pytest.mark.parametrize("subject", PINNED["defaults"])
def test_a_default_keeps_its_value(subject, write):
    """A new key is no change."""
    pinned = PINNED["defaults"][subject]
    current = defaults(subject, write)
    assert {key: current[key] for key in pinned} == pinned
