"""Learned activations: rebuilt from a run's records, labelled, measured, and followed over training."""

import json

import numpy as np
import pytest
from safetensors.numpy import load_file

from actbench.analysis.cohorts import cohorts, named_variants
from actbench.analysis.curves import X, curves_over_training, recorded_slots, slot_curves
from actbench.analysis.model_curves import REFERENCES, chosen_slots, curves_of_files, curves_of_runs, shape
from actbench.report.figures.activations import between_models, between_slots, drift, plot_by_layer
from actbench.report.figures.coefficients import coefficients_table, plot_coefficients, trajectories
from actbench.report.inspection import shapes_table
from support import fake_runs
from support.fake_runs import finetuned, log_coefficients
from support.faults import refusal
from support.figures import collected
from support.pretraining import train
from support.toy_finetuning import finetuned as really_finetuned

CUBE = """
import torch
from actbench.activations import Activation

class Cube(Activation):
    def __init__(self, scale: float = 1.0):
        super().__init__()
        self.scale = torch.nn.Parameter(torch.tensor(scale))

    def compute(self, x):
        return self.scale * x**3
"""
COUNTING = """
import torch

class Counting(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("steps", torch.zeros(()))
        self.idle = torch.nn.Parameter(torch.zeros(()))

    def forward(self, x):
        self.steps += self.training
        return x.relu() * (1 + self.steps) + 0 * self.idle
"""


def learned(run, **coefficients):
    """The run, with these as the final coefficients of its first slot."""
    path = run.folder / "activations.json"
    slots = json.loads(path.read_text(encoding="utf-8"))["slots"]
    slots[0]["final"] = coefficients
    path.write_text(json.dumps({"slots": slots}), encoding="utf-8")
    fake_runs.reseal(run)
    return run


def test_curves_are_those_of_the_recorded_options_and_coefficients_at_each_step(tmp_path):
    run = learned(fake_runs.pretrain(tmp_path, "poly_relu", options={"order": 2}), weight=[1.0, 2.0], bias=0.5)
    log_coefficients(run, {n: {"layers.0": {"weight": [n, 0.0], "bias": 0.0}} for n in (1, 2, 3, 4)})
    positive, curve, history = np.maximum(X, 0), slot_curves(run)[0], curves_over_training(run, 3)
    np.testing.assert_allclose(curve.final, 0.5 + positive + 2 * positive**2, rtol=1e-5)
    assert list(history) == [0, 2, 4]
    np.testing.assert_allclose([history[0][0].final, history[2][0].final], [curve.initial, 2 * positive], atol=1e-5)


def test_curves_are_drawn_without_the_noise_of_training(tmp_path):
    run = fake_runs.pretrain(tmp_path, "raf", options={"version": "D"})
    np.testing.assert_array_equal(slot_curves(run)[0].final, slot_curves(run)[0].final)


def test_a_users_file_and_the_sampled_inputs_reach_the_rebuilt_activation(tmp_path):
    cube = learned(fake_runs.pretrain(tmp_path, f"{fake_runs.OWN}:Cube", copy_of_own=CUBE), scale=2.0)
    np.testing.assert_allclose(slot_curves(cube)[0].final, 2 * X**3, rtol=1e-4, atol=1e-6)
    options = {"order": 1, "eps": 0.0}
    normed = learned(fake_runs.pretrain(tmp_path, "poly_norm", options=options), weight=[1.0], bias=0.0)
    sample = load_file(normed.folder / "activation_inputs.safetensors")["layers.0"].astype(float)
    np.testing.assert_allclose(slot_curves(normed)[0].final, X / np.sqrt(np.mean(sample**2)), rtol=1e-4, atol=1e-6)
    np.testing.assert_allclose(slot_curves(normed)[0].inputs, np.histogram(sample, 64, (-4, 4))[0] / len(sample))


def test_missing_or_unfitting_coefficients_are_refused(tmp_path):
    run, unfinished = fake_runs.pretrain(tmp_path, "raf"), fake_runs.pretrain(tmp_path, "gelu", finished=False)
    for numerator, words in (
        ([0.0] * 5, "slot layers.0"),
        (["x"] * 6, "slot layers.0"),
        ([1e308] * 6, "function of layers.0 is infinite"),
    ):
        assert words in refusal(slot_curves, learned(run, numerator=numerator, denominator=[0.0] * 4))
    assert "slot layers.0: coefficients" in refusal(slot_curves, learned(run, numerator=[0.0] * 6))
    assert f"{unfinished.id} recorded no activations" in refusal(slot_curves, unfinished)
    assert "logged no coefficients (its activations have none)" in refusal(trajectories, {"raf": [unfinished]})
    log_coefficients(run, {10: {"layers.0": {"numerator": {"mean": 0.0, "std": 1.0}}}, 11: {}})
    assert "individual coefficients were not logged" in refusal(curves_over_training, run, 9)
    assert "metrics.jsonl: damaged" in refusal(trajectories, {"raf": [run]})


def test_models_are_labelled_by_their_differences(tmp_path):
    parents = [fake_runs.pretrain(tmp_path, "raf", name=name, layers=1) for name in ("one", "two")]
    tuned = [finetuned(tmp_path, parents[0], task, finetune_seed=seed) for task in ("cola", "rte") for seed in (0, 1)]
    for runs, labels in (
        (tuned[:3], ["cola, seeds 0/0", "cola, seeds 0/1", "rte, seeds 0/0"]),
        ([parents[0], tuned[0]], ["raf", "raf, cola"]),
        (parents, [f"raf, {run.id}" for run in parents]),
    ):
        assert [model.label for model in curves_of_runs(runs)] == labels


def test_a_pooler_is_shown_only_if_it_learns(tmp_path):
    for overrides, pooler in (([], []), ([{"slot": "pooler", "name": "raf"}], ["pooler"])):
        models = curves_of_runs([fake_runs.pretrain(tmp_path, layers=1, overrides=overrides)])
        assert chosen_slots(models) == ["layers.0", *pooler]


def rational(shift):
    """x + shift."""
    return {"num": [shift, 1.0], "den": [0.0]}


@pytest.fixture
def published(tmp_path):
    """Models of two layers; in one they stand 1 apart, in another 3; two have poolers."""
    models = {
        "pretrained": [rational(0), rational(1), rational(0)],
        "low/cola": [rational(0), rational(3), rational(5)],
        "low/squad": [rational(0.5), rational(1)],
    }
    path = tmp_path / "published.json"
    path.write_text(json.dumps({"version": "A", "models": models}), encoding="utf-8")
    return path


def test_a_files_models_must_exist_and_fit_the_pretrained_one(published):
    assert "lacks pooler of low/cola" in refusal(curves_of_files, [f"{published}:low/cola"], f"{published}:low/squad")
    assert "no model like 'high/*'" in refusal(curves_of_files, [f"{published}:high/*"])


def test_distances_between_layers_models_and_from_the_start(published):
    slots = ["layers.0", "layers.1", "pooler"]
    models = curves_of_files([f"{published}:low/*", f"{published}:pretrained"], f"{published}:pretrained")
    np.testing.assert_allclose(between_slots(models, slots)[0].values, [[0, 3, 5], [3, 0, 2], [5, 2, 0]], atol=1e-5)
    maps = between_models(models, slots)
    assert [m.title for m in maps] == ["All layers", *slots] and maps[3].rows == ["low/cola", "pretrained"]
    np.testing.assert_allclose(maps[0].values[0], [0, ((0.5**2 + 2**2) / 2) ** 0.5, 2**0.5], atol=1e-5)
    np.testing.assert_allclose(drift(models[:2], slots)[0].values, [[0, 2, 5], [0.5, 0, np.nan]], atol=1e-5)
    assert "the same number of layers" in refusal(between_models, models, ["layers.2"])


def test_the_table_of_shapes_has_every_layer_and_the_drift_of_learnable_ones(tmp_path):
    rows = shapes_table(curves_of_runs([fake_runs.pretrain(tmp_path, name, layers=1) for name in ("relu", "raf")])).rows
    relu, raf = (row.values for row in rows)
    assert (relu["nearest"], relu["turns"], relu["drift_rms"]) == ("relu", 0, None) and raf["drift_rms"] > 0


def test_the_shape_of_gelu_and_the_turns_of_others():
    """GELU falls to its one turn, the minimum at -0.7518, and rises. What lies beyond [-3, 3] does not count."""
    gelu = shape(np.where(np.abs(X) > 3.005, -100 * X, REFERENCES["gelu"]))
    assert (gelu["rises"], gelu["turns"], gelu["nearest"]) == (pytest.approx((3 + 0.7518) / 6, abs=0.002), 1, "gelu")
    assert (gelu["lowest"], gelu["lowest_at"]) == (pytest.approx(-0.169971, abs=1e-5), pytest.approx(-0.75))
    assert gelu["distance"]["relu"]["max"] == pytest.approx(0.169971, abs=1e-5)
    noise = 1e-7 * np.random.default_rng(0).standard_normal(len(X))
    curves = [np.maximum(X, 0) + noise, -2 * X, np.zeros_like(X), np.sin(2 * X), np.abs(X)]
    assert [shape(values)["turns"] for values in curves] == [0, 0, 0, 4, 1]


def test_every_coefficient_goes_from_its_start_to_its_end(tmp_path):
    runs = [fake_runs.pretrain(tmp_path, "poly_relu", seed, layers=1) for seed in (0, 1)]
    for run, bias in zip(runs, (0.5, 2.5), strict=True):
        log_coefficients(run, {n: {"layers.0": {"weight": [1.0, 2.0, 3.0 * n], "bias": bias}} for n in (1, 2)})
    paths = trajectories({"poly_relu": runs})
    assert (paths[2].coefficient, paths[2].steps) == ("weight[2]", [0, 1, 2])
    assert paths[2].values == pytest.approx([1 / 3, 3, 6])
    assert coefficients_table(paths).rows[-1].values["last"] == {"mean": 1.5, "sd": pytest.approx(2**0.5)}


def test_coefficients_of_other_tasks_are_neither_dropped_nor_pooled(tmp_path):
    parent = fake_runs.pretrain(tmp_path, "prelu", layers=1)
    runs = [parent, *(finetuned(tmp_path, parent, task) for task in ("cola", "rte"))]
    for run in runs:
        log_coefficients(run, {1: {"layers.0": {"slope": 0.5}}})
    paths = trajectories({name: list(each.runs.values()) for name, each in named_variants(cohorts(runs)).items()})
    assert [path.activation for path in paths] == ["bert-nano: prelu", "cola: prelu", "rte: prelu"]


def test_several_sets_of_coefficients_are_averaged(tmp_path):
    for activation, options, values, means in (
        ("poly_relu", {"sharing": 2}, {"weight": [[0.0, 1, 2], [2, 3, 4]], "bias": [0.0, 8.0]}, [1, 2, 3, 4]),
        ("prelu", {"sharing": "channel"}, {"slope": [0.1, 0.2, 0.6]}, [0.3]),
        ("swish_beta", {}, {"beta": {"mean": 0.5, "std": 0.1, "min": 0.0, "max": 1.0}}, [0.5]),
    ):
        run = log_coefficients(fake_runs.pretrain(tmp_path, activation, options=options), {10: {"layers.0": values}})
        assert [path.values[-1] for path in trajectories({"f": [run]})] == pytest.approx(means)


def test_coefficients_per_channel_are_a_band_and_one_row(tmp_path, monkeypatch):
    run = fake_runs.pretrain(tmp_path, "prelu", options={"sharing": "channel"}, layers=1)
    slopes = np.array(recorded_slots(run)[0]["final"]["slope"]).ravel()
    paths = trajectories({"prelu": [log_coefficients(run, {10: {"layers.0": {"slope": slopes.tolist()}}})]})
    (row,) = coefficients_table(paths).rows
    assert row.values["channels"] == {"min": slopes.min(), "max": slopes.max()}
    over_training, learned = (collected(monkeypatch, f"figures.{name}") for name in ("coefficients", "activations"))
    plot_coefficients(paths, tmp_path / "c.svg")
    plot_by_layer(curves_of_runs([run]), tmp_path / "a.svg")
    for (panel,), x, factor in ((over_training, 10, 1), (learned, X[0], X[0])):
        outline = panel.collections[0].get_paths()[0].vertices
        ends = sorted({y / factor for at, y in outline if at == x})
        assert ends == pytest.approx([slopes.min(), slopes.max()], rel=1e-5)
    assert slot_curves(fake_runs.pretrain(tmp_path, "prelu", layers=1))[0].channels is None


def test_a_users_coefficient_per_channel_is_summarised_too(tmp_path):
    """Nothing but its size says that it has one value for each channel."""
    values = np.linspace(0, 1, fake_runs.WIDTH).tolist()
    run = log_coefficients(fake_runs.pretrain(tmp_path, "relu", layers=1), {10: {"layers.0": {"gain": values}}})
    (path,) = trajectories({"f": [run]})
    assert (path.values, path.extremes) == (pytest.approx([0.5]), ([0], [1]))


@pytest.mark.slow
def test_a_curve_has_the_buffers_that_training_has_left(tiny_recipe, write, tmp_path):
    file = write(COUNTING, "counting.py").resolve()
    run = train(tiny_recipe("bert", budget={"steps": 3}), f"model.activation={file}:Counting")
    curve, relu = slot_curves(run)[0], X.clip(min=0)
    np.testing.assert_allclose([curve.initial, curve.final], [relu, 4 * relu], atol=1e-5)
    assert "only their last values" in refusal(curves_over_training, run, 5)

    child = slot_curves(really_finetuned(run, run.folder.parent, keep_weights=True))[0]
    np.testing.assert_allclose([child.initial, child.final], [4 * relu, 7 * relu], atol=1e-5)
    (run.folder / "model.safetensors").unlink()
    assert "are missing" in refusal(slot_curves, run)
