"""Figures and their commands: what they contain, what they refuse, and that the same runs give the same bytes."""

import json
import re
from xml.etree import ElementTree

import matplotlib
import numpy as np
import pytest
from matplotlib.text import Text
from PIL import Image

from actbench.analysis.cohorts import cohorts
from actbench.analysis.comparisons import compare
from actbench.analysis.speedups import Curve
from actbench.cli.plot import activations
from actbench.report.figures.colours import KNOWN_COLOURS, colours
from actbench.report.figures.drawing import LinePanel, line_figure
from actbench.report.figures.results import loss_chart, mean_curve, plot_curves, plot_differences_over_training
from support import fake_runs
from support.faults import full_disk, refusal


def words(path):
    """All texts of an SVG figure."""
    return [str(text.text) for text in ElementTree.parse(path).iter("{http://www.w3.org/2000/svg}text")]


@pytest.fixture
def run(tmp_path):
    """A run of two layers that logged its coefficients once."""
    identity = {"numerator": [0, 1, 0, 0, 0, 0], "denominator": [0] * 4}
    return fake_runs.log_coefficients(fake_runs.pretrain(tmp_path, "raf", layers=2), {10: {"layers.0": identity}})


@pytest.mark.filterwarnings("ignore:Glyph")
def test_losses_have_one_legend_entry_per_activation_even_of_odd_runs(tmp_path):
    """An interrupted run, seeds without a time in common, and a name with markup and a control character."""
    runs = [fake_runs.pretrain(tmp_path, "gelu", seed, steps=5) for seed in range(2)]
    runs.append(fake_runs.pretrain(tmp_path, "raf", finished=False))
    runs[-1].info["recipe"]["name"] = "$x^$ <b>\x01"
    plot_curves(runs, tmp_path / "c.svg")
    odd = "$x^$ <b>\N{REPLACEMENT CHARACTER}: RAF (seed 0, interrupted)"
    assert {"bert-nano: GELU (2 runs)", odd, "tokens (thousands)"} <= set(words(tmp_path / "c.svg"))


def test_seeds_are_averaged_over_the_range_that_all_cover():
    slow, fast = Curve(*np.array([[19, 25, 37], [6.2, 5.8, 5.4]])), Curve(*np.array([[11, 18, 24], [6.3, 5.9, 5.5]]))
    line = mean_curve("swiglu", "black", [slow, fast])
    assert line.x.tolist() == [19, 24]
    assert line.y == pytest.approx([(6.2 + 5.9 - 0.4 / 6) / 2, (6.2 - 0.4 * 5 / 6 + 5.5) / 2])
    once = mean_curve("swiglu", "black", [Curve(*np.array([[seconds], [loss]])) for seconds, loss in ((1, 5), (3, 6))])
    (drawn,) = line_figure([LinePanel("", "", "", [once])]).axes[0].lines
    assert (drawn.get_xydata().tolist(), drawn.get_marker()) == ([[2, 5.5]], "o")


@pytest.fixture
def drawn(monkeypatch):
    """Collects the panels of the figures of results, which are not saved."""
    panels = []
    monkeypatch.setattr("actbench.report.figures.results.save", lambda figure, _: panels.extend(figure.axes))
    return panels


@pytest.mark.parametrize(("steps", "dots"), [(60, [3]), (200, [])])
def test_a_few_validations_are_dots_beside_the_curve_of_the_training_loss(drawn, tmp_path, steps, dots):
    runs = [fake_runs.pretrain(tmp_path, "gelu", seed, steps=steps) for seed in range(2)]
    plot_curves(runs, tmp_path / "c.svg")
    for panel in drawn:  # against time, the seeds validate at different points
        assert [len(line.get_xdata()) for line in panel.lines if line.get_marker() == "o"] == dots
        assert min(len(line.get_xdata()) for line in panel.lines if line.get_linestyle() == "-") >= 9
    assert loss_chart(*cohorts(runs), {"gelu": "black"})["few_validations"] == bool(dots)


def test_the_difference_over_training_is_paired_by_seed(drawn, tmp_path):
    runs = fake_runs.over_seeds(tmp_path, {"gelu": [5.0, 6.0, 9.0], "raf": [4.9, 5.7]})
    paired = [comparison for comparison in compare(runs, "gelu").pretraining if comparison.difference]
    plot_differences_over_training(paired, {"raf": "red"}, tmp_path / "d.svg")
    _, training, validation = drawn[0].lines
    assert training.get_ydata() == pytest.approx([-0.2] * 40)
    assert validation.get_ydata() == pytest.approx([-0.2] * 10)


def test_runs_without_losses_are_refused_and_the_old_file_stays(run, tmp_path):
    (tmp_path / "c.svg").write_text("old")
    runs = [run, fake_runs.finetune(tmp_path, run), fake_runs.pretrain(tmp_path, steps=1, finished=False)]
    first, second = refusal(plot_curves, runs, tmp_path / "c.svg").splitlines()
    assert "not a pre-training run" in first and "no losses" in second and (tmp_path / "c.svg").read_text() == "old"


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["svg", "pdf", "png"])
def test_the_same_runs_give_the_same_bytes_whatever_the_users_style(run, tmp_path, suffix):
    a, b = (tmp_path / folder / f"c.{suffix}" for folder in "ab")
    with matplotlib.rc_context({"font.size": 23}):
        plot_curves([run], a)
        assert matplotlib.rcParams["font.size"] == 23
    plot_curves([run], b)
    assert a.read_bytes() == b.read_bytes() and b"CreationDate" not in a.read_bytes()


@pytest.mark.slow
def test_a_full_disk_names_the_figure(run, tmp_path):
    with full_disk(500), pytest.raises(OSError, match=r"File too large: .*c\.pdf"):
        plot_curves([run], tmp_path / "c.pdf")


def test_an_activation_keeps_its_colour_and_labels_differ_in_colour():
    chosen = colours([("raf", "raf"), ("raf (init=relu)", "raf"), ("gelu", "gelu"), ("Mine", "x.py:Mine")])
    assert (chosen["raf"], chosen["gelu"], len(set(chosen.values()))) == ("#d55e00", "#222222", 4)
    crowded = colours((name, name) for name in (*list(KNOWN_COLOURS)[1:], "mish", "tanh"))
    assert crowded["mish"] != crowded["tanh"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "options", "expected"),
    [
        ("finetune", {"slot": ["layers.1"]}, ["Layer 2", "cola", "rte", "pre-trained"]),
        ("finetune", {"by": "model"}, ["cola", "rte", "Layer 1", "Layer 2", "pre-trained"]),
        ("pretrain", {"form": "training"}, ["Layer 1", "Layer 2", "step 0", "step 10"]),
        ("pretrain", {"form": "training", "by": "step"}, ["step 0", "step 10", "Layer 1", "Layer 2"]),
    ],
)
def test_each_form_has_its_panels_and_then_its_legend(run, tmp_path, kind, options, expected):
    for task in ("cola", "rte"):
        fake_runs.finetuned(tmp_path, run, task)
    activations(where=f"kind={kind}", runs=tmp_path, output=tmp_path / "f.svg", **options)
    assert [word for word in words(tmp_path / "f.svg") if re.match("Layer|Pool|step|cola|rte|pre-", word)] == expected


def test_an_animation_shows_every_step_and_holds_the_last(run, tmp_path):
    activations(run=[run.id], runs=tmp_path, form="training", slot=["layers.0"], output=tmp_path / "f.gif")
    with Image.open(tmp_path / "f.gif") as image:
        durations = [image.info["duration"] for frame in range(image.n_frames) if image.seek(frame) is None]
    assert durations == [150, 2000]


@pytest.mark.slow
@pytest.mark.parametrize("layers", [2, 17])
def test_a_small_map_shows_its_numbers_and_each_notes_activations_of_whole_rows(tmp_path, capsys, layers):
    run = fake_runs.pretrain(tmp_path, "poly_norm", layers=layers)
    activations(run=[run.id], runs=tmp_path, form="distances", output=tmp_path / "f.svg", as_json=True)
    (distances,) = json.loads(capsys.readouterr().out)["maps"]
    texts = words(tmp_path / "f.svg")
    assert (f"{distances['values'][0][1]:.2f}" in texts) is (layers == 2) and f"Layer {layers}" in texts
    assert "PolyNorm: a value depends on its" in " ".join(texts)


@pytest.mark.slow
def test_the_commands_read_their_options_and_write_their_files(run, tmp_path, actbench):
    fake_runs.pretrain(tmp_path, layers=2)
    models = {"mine": [{"num": [shift, 1], "den": [0]} for shift in (0, 1, 5)]}  # two layers and a pooler
    (tmp_path / "c.json").write_text(json.dumps({"models": models}))
    results = [
        json.loads(actbench(*command.split(), "--runs", ".", "--json", check=0).stdout)
        for command in (
            "plot activations --coefficients c.json --form distances --slot layers.1 --slot pooler -o plot.svg",
            f"analyze coefficients {run.id} -o analyze.svg --table analyze.csv",
            "compare --baseline raf --curve train -o compare.svg",
        )
    ]
    assert results[0]["maps"][0]["values"][0] == pytest.approx([0, 4], abs=1e-5)
    assert results[1]["trajectories"][0]["steps"] == [0, 10]
    assert results[2]["tables"][0]["title"].endswith("raf's final loss")
    assert all((tmp_path / name).exists() for name in ("plot.svg", "analyze.svg", "analyze.csv", "compare.svg"))


def test_options_that_do_not_fit_together_are_refused(run, tmp_path):
    usual = {"run": [run.id], "runs": tmp_path, "output": tmp_path / "f.svg"}
    for options, message in (
        ({"by": "step"}, "--form curves has no panels by step (known: layer, model)"),
        ({"form": "training", "run": [], "coefficients": ["x.json"]}, "--form training draws one run"),
        ({"coefficients": ["x.json"]}, "one of the three"),
        ({"run": [], "where": "activation=gelu"}, "--where: no run matches"),
        ({"run": [], "where": "kind=evaluate"}, "--where: no run matches"),
        ({"run": [fake_runs.perplexity(tmp_path, run).id]}, f"name its parent, {run.id}"),
        ({"pretrained": "x.json"}, "--pretrained: needs --coefficients"),
        ({"slot": ["layers.7"], "form": "drift"}, "there is no slot 'layers.7' (did you mean"),
        ({"form": "distances", "by": "layer"}, "at least two"),
        ({"output": tmp_path / "f.pmg"}, "did you mean 'png'"),
        ({"output": tmp_path / "f.gif"}, "cannot draw a '.gif' file"),
        ({"output": tmp_path / "f.gif", "form": "training", "by": "step"}, "one step after another"),
    ):
        assert message in refusal(activations, **usual | options)
    assert not list(tmp_path.glob("f.*"))


def test_long_titles_neither_overlap_nor_leave_the_figure():
    figure = line_figure([LinePanel("poly_norm_glu (matched scale), seed 40", "", "", [])] * 4)
    figure.draw_without_rendering()
    titles = [text.get_window_extent() for text in figure.findobj(Text) if "seed" in text.get_text()]
    edges = [edge for title in titles for edge in title.intervalx] + [figure.bbox.x1]
    assert len(titles) == 4 and edges == sorted(edges)
