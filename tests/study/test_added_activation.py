"""`--add` puts one more activation into any study."""

import json
from pathlib import Path

import pytest

from actbench.analysis.labels import activation_label
from actbench.config import load_recipe
from actbench.study import Changes, load_study, open_study, run_study
from actbench.training.activation_checks import check_comparable
from support.commands import command
from support.faults import refusal
from support.studies import Here, carry_out, experiment

MINE = "mine.py:x_tanh"


@pytest.fixture(autouse=True)
def _files(tiny_recipe, write):
    tiny_recipe("bert")
    write("def x_tanh(x):\n    return x * x.tanh()\n", "mine.py")


def with_added(study, *activations):
    return load_study(Path(study), Changes(activations=activations))


def added_jobs(study, *activations):
    before, after = load_study(Path(study)).jobs, with_added(study, *activations).jobs
    assert after[: len(before)] == before
    return after[len(before) :]


def all_but_activation(job):
    recipes = [recipe.model_dump(exclude={"model": {"activation"}}) for recipe in (job.recipe, *job.points)]
    return recipes, job.follow_ups, job.extend_grid


@pytest.mark.slow
@pytest.mark.parametrize(
    ("study", "n_runs"),
    [
        ("raft-tasks", 6),  # an axis of whole sections, a grid, and two controls
        ("raft-glue", 6),
        ("polycom-zero-shot", 6),
        ("raft-decay", 6),  # only the recipe names the baseline
        ("findings", 18),  # each model has its own baseline
        ("polycom-ablations", 6),  # the baseline has many variants
        ("bert-pairs", 3),  # nothing is compared so far
    ],
)
def test_each_added_run_is_one_of_the_baseline_with_another_function(study, n_runs):
    loaded, added = load_study(Path(study)), added_jobs(study, MINE)
    baselines = [
        job for job in loaded.jobs if job.recipe.model.activation.name == loaded.study.baseline_of(job.recipe.name)
    ]
    partners = list(map(all_but_activation, baselines))
    assert [activation_label(job.recipe.model) for job in added] == ["x_tanh"] * n_runs
    assert all(all_but_activation(job) in partners for job in added)


def test_it_gets_each_scale_and_none_of_the_baselines_options(study_file):
    axes = {"model.activation": ["poly_relu(order=2)"], "model.activation_scale": ["as_written", "matched"]}
    path = study_file(baseline="poly_relu (order=2)", experiments=[{"recipe": "bert.yaml", "axes": axes}])
    labels = [activation_label(job.recipe.model) for job in added_jobs(path, "PolyReLU", "silu")]
    assert labels == ["poly_relu", "poly_relu (matched scale)", "silu", "silu (matched scale)"]


@pytest.mark.slow
def test_it_meets_the_studys_rivals_and_its_own_fixed_form():
    def new_pairs(study, activation):
        comparisons = set(with_added(study, activation).study.comparisons) - set(with_added(study).study.comparisons)
        return [(pair.activation, pair.against) for pair in comparisons]

    assert new_pairs("league-deep", MINE) == [("x_tanh", "swiglu")]
    assert new_pairs("raft-tasks", "prelu") == [("prelu", "prelu (tune=fixed-activation)")]
    assert new_pairs("raft-tasks", MINE) == [], "it has no coefficients to fix"


def test_what_cannot_be_added_gets_one_message(study_file, capsys):
    for study, activation, expected in (
        (study_file(), "rellu", "did you mean 'relu'?"),
        (study_file(), "mine.py:x_tan", "did you mean 'x_tanh'?"),
        ("rebased", "relu", "the study's models have no activation"),
        ("raft", "raf(degrees=[3, 2])", "the study says 'raf' for 'raf (pooler raf)'"),
    ):
        (line,) = refusal(with_added, study, activation).splitlines()
        assert line.startswith(f"--add {activation}: ") and expected in line
    assert added_jobs("raft", "RAF") == [] and "--add RAF has no effect" in capsys.readouterr().err


@pytest.mark.slow
def test_finished_runs_are_reused_and_every_command_takes_the_option(study_file, tmp_path):
    path, runs = study_file(experiments=[experiment(activations=["gelu"])]), tmp_path / "runs"
    carry_out(path)
    plan = json.loads(command("study", "plan", path, "--add", MINE, "--add", "relu", "--json").stdout)
    assert (plan["runs"], plan["finished"]) == (3, 1)
    launcher = Here(runs)
    run_study(open_study(path, runs, changes=Changes(activations=(MINE,))), launcher)
    assert len(launcher.submitted) == 1
    for name in ("run", "status", "report"):
        done = command("study", name, path, "--add", MINE)
        assert "2 finished" in done.stdout + done.stderr
    assert "x_tanh" in (runs / "small/report.html").read_text()
    for words in ([], ["--add", f"./{MINE}"]):
        plan = json.loads(command("study", "plan", path, *words, "--json").stdout)
        assert (plan["runs"], plan["finished"]) == (2, 2), "the study keeps the function, and has it once"


def test_set_and_extends_lead_to_it(study_file, write):
    assert "--add" in refusal(load_study, study_file(), Changes((f"model.activation={MINE}",)))
    write("extends: study.yaml\nexperiments: [{recipe: bert.yaml, axes: {model.activation: [relu]}}]", "more.yaml")
    stderr = command("study", "plan", write("extends: more.yaml"), check=2).stderr
    assert "more.yaml:2: these experiments replace all those of study.yaml (--add" in stderr
    assert load_study(Path("polycom-text-nano")).warnings == load_study(write("extends: study.yaml")).warnings == ()


@pytest.mark.slow
def test_a_study_refuses_what_try_refuses(study_file, write, tmp_path):
    write("import torch\ndef drops(x):\n    return torch.nn.functional.dropout(x, 0.1)\n", "drops.py")
    path = study_file(experiments=[experiment(activations=["gelu", "drops.py:drops"])])
    assert "two calls in evaluation mode differ" in refusal(open_study, path, tmp_path / "runs")


def test_a_function_that_is_nan_for_some_inputs_is_left_to_diverge(tiny_recipe, write):
    file = write("def shifted_log(x):\n    return (x + 1).log()\n", "logs.py")
    model = load_recipe(tiny_recipe("gpt"), [f"model.activation={file}:shifted_log"]).model
    assert check_comparable(model) is None
