"""Figures and their commands: what they contain, what they refuse, and that the same runs give the same bytes."""

import json
import math
import re

import matplotlib
import numpy as np
import pytest
from matplotlib.colors import to_hex
from matplotlib.text import Text
from PIL import Image

from actbench.analysis.losses import Curve
from actbench.analysis.results import compare_runs
from actbench.cli.plot import activations
from actbench.report.figures.colours import KNOWN_COLOURS, colours
from actbench.report.figures.differences import plot_differences
from actbench.report.figures.drawing import LinePanel, line_figure
from actbench.report.figures.losses import mean_curve, plot_curves, plot_training
from actbench.report.figures.tuning import plot_tuning
from actbench.report.spelling import SPELLINGS
from support import fake_runs
from support.commands import command
from support.faults import full_disk, refusal
from support.figures import collected, words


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
    assert {"bert-nano: GELU", odd, "tokens (thousands)"} <= set(words(tmp_path / "c.svg"))


def test_seeds_are_averaged_at_equal_fractions_of_their_training():
    slow, fast = Curve(*np.array([[20, 30, 40], [6.2, 5.8, 5.4]])), Curve(*np.array([[5, 15, 20], [6.3, 5.9, 5.5]]))
    line = mean_curve("swiglu", "black", [slow, fast])
    assert line.x.tolist() == [15, 22.5, 30]
    assert line.y == pytest.approx([(6.2 + 6.1) / 2, (5.8 + 5.9) / 2, (5.4 + 5.5) / 2])
    once = mean_curve("swiglu", "black", [Curve(*np.array([[seconds], [loss]])) for seconds, loss in ((1, 5), (3, 6))])
    (drawn,) = line_figure([LinePanel("", "", "", [once])]).axes[0].lines
    assert (drawn.get_xydata().tolist(), drawn.get_marker()) == ([[2, 5.5]], "o")


@pytest.fixture
def drawn(monkeypatch):
    return collected(monkeypatch, "figures.losses")


@pytest.mark.parametrize(("steps", "dots"), [(60, [3]), (200, [9])])
def test_validations_are_dots_beside_the_curve_of_the_training_loss(drawn, tmp_path, steps, dots):
    runs = [fake_runs.pretrain(tmp_path, "gelu", seed, steps=steps) for seed in range(2)]
    plot_curves(runs, tmp_path / "c.svg")
    for panel in drawn:  # against time, the seeds validate at different points
        assert [len(line.get_xdata()) for line in panel.lines if line.get_marker() == "o"] == dots
        assert min(len(line.get_xdata()) for line in panel.lines if line.get_linestyle() == "-") >= 9


def test_the_difference_over_training_is_paired_by_seed(drawn, tmp_path):
    runs = fake_runs.over_seeds(tmp_path, {"gelu": [5.0, 6.0, 9.0], "raf": [4.9, 5.7]})
    results = compare_runs(runs, "gelu")
    plot_training(results, results.models, tmp_path / "d.svg")
    _, training, validation = drawn[1].lines
    assert training.get_ydata() == pytest.approx([-0.2] * 40)
    assert validation.get_ydata() == pytest.approx([-0.2] * 10)


def test_runs_without_losses_are_refused_and_the_old_file_stays(run, tmp_path):
    (tmp_path / "c.svg").write_text("old")
    runs = [run, fake_runs.finetune(tmp_path, run), fake_runs.pretrain(tmp_path, steps=1, finished=False)]
    first, second = refusal(plot_curves, runs, tmp_path / "c.svg").splitlines()
    assert "not a pre-training run" in first and "no losses" in second and (tmp_path / "c.svg").read_text() == "old"


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["svg", "pdf", "png"])
def test_the_same_runs_give_the_same_bytes_whatever_a_program_has_set(run, tmp_path, suffix):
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
    assert "PolyNorm: each output depends on the" in " ".join(texts)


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
    assert results[2]["tables"][0]["rows"][1]["against"] == "raf"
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


def test_a_function_has_one_colour_whatever_stands_beside_it_and_never_gelus():
    mine = ("Mine", "activation-1f2e3d4c.py:Mine")
    companies = [[], ["gelu"], ["raf", "swiglu"], list(SPELLINGS)]
    in_figures = [colours([mine, *((name, name) for name in others)]) for others in companies]
    in_figures.append(colours([("Mine", "elsewhere/mine.py:Mine"), ("Mine (matched scale)", "elsewhere/mine.py:Mine")]))
    assert len({each["Mine"] for each in in_figures}) == 1
    everyone = colours([*((name, name) for name in SPELLINGS), *((f"f{n}", f"x.py:f{n}") for n in range(30))])
    assert [label for label, colour in everyone.items() if colour == KNOWN_COLOURS["gelu"]] == ["gelu"]


def test_losses_and_differences_of_a_function_have_the_same_colour(drawn, tmp_path, monkeypatch):
    dots = collected(monkeypatch, "figures.differences")
    runs = fake_runs.over_seeds(tmp_path, {"mish": [5.0], "tanh": [5.1]}, layers=1)
    plot_curves(runs, tmp_path / "c.svg", ["tokens"])
    plot_curves(runs[:1], tmp_path / "c.svg", ["tokens"])
    plot_differences(compare_runs(runs, "tanh").comparisons, tmp_path / "d.svg")
    together, alone, difference = ({to_hex(line.get_color()) for line in panel.lines} for panel in drawn + dots)
    assert len(alone) == 1 and alone < together and alone < difference


@pytest.mark.parametrize(("panels", "inches"), [(1, 3.25), (2, 6.75), (7, 6.75)])
def test_a_figure_is_as_wide_as_a_column_or_a_page(panels, inches):
    assert line_figure([LinePanel("", "", "", [])] * panels).get_figwidth() == inches


@pytest.mark.slow
def test_a_users_matplotlibrc_applies(run, tmp_path, actbench):
    (tmp_path / "style").mkdir()
    (tmp_path / "style/matplotlibrc").write_text("font.family: serif\naxes.facecolor: abcdef\nbackend: TkAgg\n")
    actbench("plot", "curves", run.folder, "-o", "own.svg", check=0, MATPLOTLIBRC=str(tmp_path / "style"))
    plot_curves([run], tmp_path / "usual.svg")
    own, usual = ((tmp_path / name).read_text(encoding="utf-8") for name in ("own.svg", "usual.svg"))
    assert all(word in own and word not in usual for word in ("#abcdef", "DejaVu Serif"))


@pytest.mark.parametrize(
    ("x", "end"), [("tokens", 819.2), ("time", 200 * 0.32), ("flops", 819_200 * 2.6e6)], ids=["tokens", "time", "flops"]
)
def test_a_mean_curve_ends_at_the_mean_final_loss_on_any_axis(drawn, tmp_path, x, end):
    """The three seeds take 0.31, 0.32 and 0.33 seconds per step."""
    fake_runs.over_seeds(tmp_path, {"gelu": [5.0, 5.1, 5.5], "relu": [9.0]}, layers=1)
    command("plot", "curves", "--runs", tmp_path, "--where", "activation=gelu", "--x", x, "-o", tmp_path / "c.svg")
    (panel,) = drawn
    last_x, last_loss = panel.lines[-1].get_xydata()[-1]
    assert len({line.get_color() for line in panel.lines}) == 1 and last_loss == pytest.approx(5.2)
    assert math.log10(end / last_x) / 3 == pytest.approx(round(math.log10(end / last_x) / 3)), "in any unit"


def test_plot_curves_takes_names_or_an_expression(run, tmp_path):
    for options in ([], [run.id, "--where", "seed=0"], ["--where", "seed=1"]):
        command("plot", "curves", *options, "--runs", tmp_path, "-o", tmp_path / "c.svg", check=2)


def test_a_tuned_study_draws_the_loss_against_the_learning_rate(tmp_path, monkeypatch):
    losses = {"gelu": {4e-3: 5.2, 1e-3: 5.1, 2e-3: 5.0}, "raf": {1e-3: 5.3, 2e-3: 4.9}}
    grids = [fake_runs.grid(tmp_path, name, losses[name], layers=1, steps=20) for name in losses]
    panels = collected(monkeypatch, "figures.tuning")
    runs = fake_runs.pairs(tmp_path, seeds=1, layers=1, steps=20)
    plot_tuning(compare_runs(runs, "gelu", tuning_runs=grids[0] + grids[1]), "optimizer.lr", tmp_path / "t.svg")
    drawn = {line.get_color(): list(zip(*line.get_data(), strict=True)) for line in panels[0].lines}
    assert drawn == {KNOWN_COLOURS[name]: sorted(losses[name].items()) for name in losses}


def test_long_titles_neither_overlap_nor_leave_the_figure():
    figure = line_figure([LinePanel("poly_norm_glu (matched scale), seed 40", "", "", [])] * 4)
    figure.draw_without_rendering()
    titles = [text.get_window_extent() for text in figure.findobj(Text) if "seed" in text.get_text()]
    edges = [edge for title in titles for edge in title.intervalx] + [figure.bbox.x1]
    assert len(titles) == 4 and edges == sorted(edges)
