"""Published coefficients: a file of them starts a model's activations, and is drawn a panel a layer."""

import json
from pathlib import Path
from xml.etree import ElementTree

import pytest
import torch
from conftest import refusal

from actbench.activations import create, expand
from actbench.activations.coefficients import read
from actbench.analysis.model_curves import curves_of_files
from actbench.report.figures_activations import plot_by_layer

# f(x) = (0.1 k + x - 0.05 x^2) / (1 + |0.5 x| + |0.02 k x^2|) at k = 1, x = -2, 0.5 and 3.5, worked out by hand.
FIRST = {-2.0: -2.1 / 2.08, 0.5: 0.5875 / 1.255, 3.5: 2.9875 / 2.995}


def words(path):
    """All texts of an SVG figure."""
    return [str(text.text) for text in ElementTree.parse(path).iter("{http://www.w3.org/2000/svg}text")]


def entry(k):
    return {"num": [0.1 * k, 1, -0.05], "den": [-0.5, 0.02 * k]}


@pytest.fixture
def published(tmp_path, monkeypatch):
    """Twelve layers and a pooler, as RAFT's coefficients were published, and a model without a pooler."""
    monkeypatch.chdir(tmp_path)
    models = {"full/cola": [entry(k) for k in range(1, 14)], "full/squad": [entry(k) for k in range(2, 14)]}
    Path("published.json").write_text(json.dumps({"about": "Made up.", "models": models}), encoding="utf-8")
    return "published.json"


def one_entry(folder, **changes):
    path = folder / "one.json"
    data = {"version": "C", "models": {"mine": [{"num": [1, 2], "den": [0.5, 1, 2]}]}, **changes}
    path.write_text(json.dumps(data), encoding="utf-8")
    return path


def test_every_slot_gets_its_own_numbers(published, tiny_recipe, actbench):
    sets = expand("raf", {"init": f"{published}:full/cola", "sharing": "channel"})
    assert len(sets) == 13
    assert sets[4] == {
        "sharing": "channel", "version": "A", "degrees": [2, 2],
        "numerator": [0.5, 1.0, -0.05], "denominator": [-0.5, 0.1],
    }  # fmt: skip
    module = create("raf", width=4, **sets[0]).double()
    y = module(torch.tensor(list(FIRST), dtype=torch.float64)[:, None].expand(-1, 4))[:, 0]
    torch.testing.assert_close(y.detach(), torch.tensor(list(FIRST.values()), dtype=torch.float64), rtol=1e-6, atol=0)
    init = "model.activation={name: raf, init: 'published.json:full/squad'}"
    shown = actbench("recipe", "show", tiny_recipe(), "--set", "model.n_layers=12", "--set", init, "--json", check=0)
    model = json.loads(shown.stdout)["model"]
    assert model["activation"]["numerator"] == [0.2, 1.0, -0.05]
    assert model["activation_overrides"][11]["denominator"] == [-0.5, 0.26]


def test_a_single_entry_serves_all_slots(tmp_path):
    path = one_entry(tmp_path)
    (options,) = expand("raf", {"init": str(path)})
    assert options == {"version": "C", "degrees": [1, 2], "numerator": [1.0, 2.0], "denominator": [0.5, 1.0, 2.0]}
    for more in ({}, {"version": "C"}, {"degrees": [1, 2]}):
        module = create("raf", init=f"{path}:mine", **more)
        assert module(torch.tensor([2.0])).item() == pytest.approx(5 / (0.1 + 0.5 + 2 + 8))
    for options in ({"init": "relu"}, {"init": 3}, {"numerator": [1.0]}, {}):
        assert expand("raf", options) == [options]
    for encoding in ("utf-8-sig", "utf-16"):  # as some editors save it
        before, text = read(str(path)), path.read_text(encoding="utf-8")
        path.write_bytes(text.encode(encoding))
        assert read(str(path)) == before
        path.write_text(text, encoding="utf-8")


def test_a_file_that_cannot_start_an_activation_is_told(published):
    one_entry(Path())
    Path("broken.json").write_text("{", encoding="utf-8")
    Path("list.json").write_text("[1]", encoding="utf-8")
    for init, more, message in (
        ("published.json", {}, "several models: name one as published.json:MODEL (known: full/cola, full/squad)"),
        ("published.json:full/cala", {}, "published.json has no model 'full/cala' (did you mean 'full/cola'?)"),
        ("published.json:full/cola", {}, "these options are for 13 slots"),
        ("one.json", {"version": "A"}, "version: A contradicts the coefficient file, which has C"),
        ("one.json", {"degrees": (5, 4)}, "degrees: (5, 4) contradicts the coefficient file, which has [1, 2]"),
        ("none.json", {}, "none.json: no such file"),
        ("broken.json", {}, "broken.json:1: not JSON: "),
        ("list.json", {}, 'list.json is not a coefficient file: it has no "models"'),
    ):
        assert message in refusal(create, "raf", init=init, **more)
    for changes, message in (
        ({"version": "Z"}, "unknown version 'Z' (known: A, B, C, D, N)"),
        ({"models": {"mine": []}}, "mine: no entries"),
        ({"models": {"mine": [{"num": [1], "den": [1]}]}}, '"den" must be a list of finite numbers, at least 2'),
        ({"models": {"mine": [{"num": [1], "den": [1, 2]}, {"den": [1, 2]}]}}, 'entry 2: "num" must be a list'),
        ({"models": {"mine": [{"num": [float("nan")], "den": [1, 2]}]}}, 'entry 1: "num" must be a list of finite'),
    ):
        with pytest.raises(ValueError) as wrong:
            read(f"{one_entry(Path(), **changes)}")
        assert message in str(wrong.value)


def test_a_panel_a_layer_and_a_line_a_model(published, actbench, tmp_path):
    arguments = ("--coefficients", f"{published}:full/cola", "--coefficients", f"{published}:full/squad")
    done = actbench("plot", "activations", *arguments, "-o", "fig.svg", "--json", check=0)
    assert json.loads(done.stdout) == {"output": "fig.svg"}
    texts = words(tmp_path / "fig.svg")
    titles = [word for word in texts if word.startswith(("Layer", "Pooler"))]
    assert titles == [*(f"Layer {i}" for i in range(1, 13)), "Pooler"]
    assert {"full/cola", "full/squad", "start, like GELU"} <= set(texts)
    assert (tmp_path / "fig.svg").read_text(encoding="utf-8").count("stroke-dasharray") == 13 + 1, "a start a panel"
    Path("copy.json").write_bytes(Path(published).read_bytes())
    plot_by_layer(curves_of_files([f"{file}:full/cola" for file in (published, "copy.json")]), tmp_path / "fig.svg")
    assert {f"{published}:full/cola", "copy.json:full/cola"} <= set(words(tmp_path / "fig.svg"))
    wild = [*(entry(k) for k in range(1, 13)), {"num": [0, 500, 0], "den": [0, 0]}]
    plot_by_layer(curves_of_files([str(one_entry(tmp_path, version="A", models={"wild": wild}))]), tmp_path / "fig.svg")
    ticks = words(tmp_path / "fig.svg")
    assert ticks.count("2000") == 1 and ticks.count("2") > 12, "a wild pooler does not flatten the layers"


def test_a_request_that_cannot_be_drawn_is_told(published):
    for reference, message in (
        ("published.json", "known: full/cola, full/squad"),
        ("published.json:squad", "did you mean 'full/squad'?"),
        ("published.txt", "'published.txt' names no coefficient file: it is FILE.json or FILE.json:MODEL"),
    ):
        assert message in refusal(curves_of_files, [reference])
