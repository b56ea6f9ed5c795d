"""Any slot can hold any activation: `model.activation` is the default, and overrides apply in order."""

import json

import pytest

from actbench.config import dump, load_recipe
from actbench.config.placement import format_slots, placement
from actbench.training.identity import activation_tag
from support.recipe_text import GOOD, changed, the_problem


@pytest.fixture
def with_overrides(write):
    """Loads the good recipe with four layers and these activation overrides."""
    path = write(changed("n_layers: 2", "n_layers: 4"))
    return lambda *overrides: load_recipe(path, [f"model.activation_overrides=[{', '.join(overrides)}]"])


def test_later_overrides_win_and_bring_their_own_options(with_overrides):
    placed = placement(with_overrides("{layers: 1-3, name: poly_norm, order: 2}", "{slot: layers.2, name: gelu}").model)
    assert list(placed) == ["layers.0", "layers.1", "layers.2", "layers.3", "pooler"]
    assert [spec.name for spec in placed.values()] == ["raf", "poly_norm", "gelu", "poly_norm", "tanh"]
    assert [spec.options for spec in placed.values()] == [{"init": "relu"}, {"order": 2}, {}, {"order": 2}, {}]


@pytest.mark.parametrize(("text", "layers"), [("2", [2]), ("[3, 1, 0]", [0, 1, 3]), ("'3,0-1,1'", [0, 1, 3])])
def test_identity_does_not_depend_on_how_layers_are_written(with_overrides, text, layers):
    identity = with_overrides(f"{{layers: {text}, name: gelu}}", "{slot: pooler, name: tanh}").identity()
    assert identity == with_overrides(*(f"{{slot: layers.{i}, name: gelu}}" for i in layers)).identity()
    assert identity != with_overrides().identity()


def test_overrides_survive_dump_and_load(write):
    text = f"{GOOD}  activation_overrides: [{{layers: 1, lr: 0.1}}, {{slot: pooler, frozen: true}}]\n"
    recipe = load_recipe(write(text), ["model.activation_overrides=[{layers: [0, 1], name: raf, degrees: [5, 4]}]"])
    assert load_recipe(write(dump(recipe))) == recipe
    assert recipe.optimizer.activation_overrides[0].model_dump() == {"layers": "1", "lr": 0.1}, "the rest is inherited"


def test_a_bad_override_is_reported_at_its_line(write):
    for override, message in (
        ("{layers: 1-2, name: gelu}", ".layers: there is no layer 2 (the model has layers 0-1)"),
        ("{layers: 0-999999999, name: gelu}", ".layers: '0-999999999' is not a layer or a range of at most 10,000"),
        ("{layers: '٣', name: gelu}", ".layers: '٣' is not a layer"),
        ("{slot: poler, name: gelu}", ".slot: there is no slot 'poler' (did you mean 'pooler'?)"),
        ("{slot: pooler, name: swiglu}", ".name: 'swiglu' is gated, the pooler has no gate"),
        ("{layers: 0, name: raf, int: relu}", ".int: unknown option (did you mean 'init'?)"),
        ("{layers: 1, slot: pooler, name: gelu}", ": give exactly one of layers and slot"),
        ("gelu", ": input should be a mapping"),
    ):
        problem = the_problem(write(changed("corpus:", f"  activation_overrides:\n    - {override}\ncorpus:")))
        assert str(problem).startswith(f"r.yaml:11: model.activation_overrides.0{message}")


def test_the_optimisers_overrides_must_name_a_slot_of_the_model_too(write):
    gpt = changed("family: bert", "family: gpt")
    problem = the_problem(write(f"{gpt}  activation_overrides: [{{slot: pooler, lr: 0.1}}]"))
    assert str(problem).startswith("r.yaml:20: optimizer.activation_overrides.0.slot: only a BERT has a pooler")


def test_a_runs_name_lists_the_activations_of_its_layers(with_overrides, write):
    several = [f"{{layers: {i}, name: {name}}}" for i, name in enumerate(("relu", "silu", "gelu", "poly_norm"))]
    write("globals()['soft/2'] = lambda x: x", "mine.py")
    for overrides, name in (
        (["{slot: pooler, name: gelu}"], "raf"),
        (several[:2], "relu+silu+raf"),
        (several, "mixed"),
        (["{layers: 0-3, name: 'mine.py:soft/2'}"], "soft-2"),  # a run is one folder
    ):
        assert activation_tag(with_overrides(*overrides).model) == name


def test_slots_are_formatted_as_ranges():
    assert format_slots(["layers.0", "layers.5", "layers.4", "pooler"]) == "layers 0,4-5, pooler"


def from_file(write, count, slot=None):
    """Writes a file of `count` entries, whose a_0 is their index; returns the override that uses it."""
    write(json.dumps({"models": {"m": [{"num": [index], "den": [0.5]} for index in range(count)]}}), "start.json")
    if slot is None:
        return "model.activation.init=start.json"
    return f"model.activation_overrides=[{{slot: {slot}, name: raf, init: start.json}}]"


@pytest.mark.parametrize(
    ("count", "slot", "expected"),
    [
        (1, None, [[0], [0], None]),
        (2, None, [[0], [1], None]),
        (3, None, [[0], [1], [2]]),
        (2, "layers.1", [None, [1], None]),
    ],
)
def test_a_coefficient_file_is_inlined_with_one_entry_for_all_slots_or_one_each(write, count, slot, expected):
    recipe = load_recipe(write(GOOD), [from_file(write, count, slot)])
    assert [spec.options.get("numerator") for spec in placement(recipe.model).values()] == expected
    assert "start.json" not in dump(recipe) and load_recipe(write(dump(recipe))) == recipe


def test_a_coefficient_file_with_the_wrong_number_of_entries_is_refused(write):
    assert "one for each of the 2 layers and the pooler" in the_problem(write(GOOD), from_file(write, 4)).hint
    assert "none of them for the pooler" in the_problem(write(GOOD), from_file(write, 2, "pooler")).message
