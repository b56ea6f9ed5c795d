"""The catalogue in the docs, `activations show` and `activations hinges`."""

import json
import re

import catalogue
import numpy as np
import pytest
import torch
from safetensors.numpy import save_file

from actbench.activations import available
from actbench.activations.functions.piecewise import hinges_from
from actbench.cli.activations import draw
from actbench.config import load_recipe
from actbench.config.placement import placement
from support import fake_runs
from support.commands import command
from support.paths import ROOT


def curve(svg):
    """The height of a figure's curve at 200 places; how many points it has depends on its last bits."""
    (path,) = re.findall(rf' d="([^"]*)"[^>]*stroke: {catalogue.CURVE}', svg.read_text(encoding="utf-8"))
    numbers = np.array(re.findall(r"-?\d+(?:\.\d+)?", path), dtype=float)
    return np.interp(np.linspace(12, 253, 200), numbers[::2], numbers[1::2])


def test_the_page_in_the_docs_is_what_the_code_says():
    committed = (ROOT / "docs" / catalogue.PAGE).read_text(encoding="utf-8")
    assert committed == catalogue.page(catalogue.catalogue()), "run `make docs`"
    assert {path.stem for path in (ROOT / "docs" / catalogue.FIGURES).iterdir()} == set(available())


@pytest.mark.parametrize("name", ["raf", "poly_norm", "glu"])
def test_a_figure_in_the_docs_is_what_the_code_draws(name, tmp_path):
    drawn, committed = tmp_path / "new.svg", ROOT / "docs" / catalogue.FIGURES / f"{name}.svg"
    catalogue.draw(name, drawn)
    np.testing.assert_allclose(curve(drawn), curve(committed), atol=0.3, err_msg="run `make docs`")


def test_the_terminal_plot_follows_the_curve():
    lines = draw([(-4.0, 0.0), (0.0, 0.0), (4.0, 4.0)], columns=22, rows=4)
    assert [line[:2] for line in lines] == ["4 ", "  ", "  ", "0 ", "  "] and lines[4].split() == ["-4", "4"]
    assert max(map(len, lines)) == 22
    assert lines[0][-1] != chr(0x2800) and lines[0][2] == chr(0x2800)  # high at the right, empty at the left
    assert lines[3][2] == chr(0x28C0) and lines[3][-1] != chr(0x28C0)  # both bottom dots at the left


def test_show_prints_formula_curve_initial_values_options_and_source(monkeypatch):
    monkeypatch.setenv("COLUMNS", "44")
    text = command("activations", "show", "poly_norm", "--set", "order=2").stdout
    assert max(map(len, text.splitlines())) <= 44 and text.count("⠀") > 100
    for part in (r"\frac{u}{\sqrt{", "initially 0.5, 0.5", "order = 3 (integer from 1 to 16)", "2411.03884"):
        assert part in " ".join(text.split())
    details = " ".join(command("activations", "show", "glu").stdout.split())
    assert "`inner` is that activation's name" in details and "Raises" not in details
    shown = json.loads(command("activations", "show", "swiglu", "--json").stdout)
    assert shown["gated"] and shown["citation"] == "Shazeer 2020"
    assert shown["curve"]["y"][-1] == pytest.approx(4 / (1 + np.exp(-4)), abs=1e-5)


def test_hinges_are_quantiles_of_a_layers_inputs_printed_as_a_recipe(write, tmp_path):
    run = fake_runs.pretrain(tmp_path / "runs", "gelu", layers=2)
    experts = {"layers.1.expert.0": np.float32([[-4, 3]]), "layers.1.expert.1": np.float32([[2, -1]])}
    save_file(experts, run.folder / "activation_inputs.safetensors")
    fake_runs.reseal(run)
    model = load_recipe(write(f"extends: nano/bert\n{command('activations', 'hinges', run.id).stdout}")).model
    assert placement(model)["layers.1"].model_dump() == {"name": "splash", "hinges": [0, 2, 3, 4]}
    unfinished = fake_runs.pretrain(tmp_path / "runs", "raf", finished=False)
    assert "kept no sample of its activations" in command("activations", "hinges", unfinished.id, check=2).stderr


@pytest.mark.parametrize(("inputs", "message"), [([1.0, torch.nan], "not finite"), ([1.0, -1.0, 1.0], "too few")])
def test_hinges_need_enough_finite_inputs(inputs, message):
    with pytest.raises(ValueError, match=message):
        hinges_from(torch.tensor([inputs]), 3)
