"""Every problem of a study file is told before anything runs: where it stands, and what is meant."""

import pytest
from conftest import refusal

from actbench.study import Changes, load_study

PAIR = {"model.activation.name": ["gelu", "raf"]}
SIX = list(range(6))


@pytest.fixture
def problems(study_file, tiny_recipe, tmp_path):
    """The text of what is wrong with a study."""
    tiny_recipe("bert")
    tiny_recipe("gpt")

    def told(call=None, **changes):
        text = refusal(load_study, study_file(**changes), call)
        assert not (tmp_path / "runs").exists()
        return text

    return told


def over(recipe="bert.yaml", activations=("gelu", "raf"), seeds=(0,), **more):
    return {"recipe": recipe, "axes": {"model.activation.name": list(activations), "seed": list(seeds)}, **more}


def test_problems_of_all_experiments_come_at_once(problems, tmp_path):
    axes = {"model.activation.name": ["gelu", "raff"], "sed": [0], "model.activation": [{"name": "gelu"}]}
    text = problems(experiments=[{"recipe": "bert.yaml", "axes": axes}, over("gtp.yaml")])
    line = (tmp_path / "study.yaml").read_text().partition("sed:")[0].count("\n") + 1
    for expected in (
        f"study.yaml:{line}: sed: unknown key (did you mean 'seed'?)",
        "did you mean 'raf'?",
        "no such file",
    ):
        assert expected in text
    assert "experiments.0.axes.model.activation.name: 'model.activation' sets it too" in text


def test_a_grid_that_cannot_choose(problems):
    for grid, expected in (
        ({"seed": [1, 2]}, "grid.seed: no seed is better than another (axes.seed trains several)"),
        ({"model.activation": [{"name": "relu"}]}, "axes.model.activation.name: 'model.activation' sets it too"),
        ({"model.activation.name": ["relu"]}, "grid.model.activation.name: 'model.activation.name' sets it too"),
        ({"tokenizer.vocab_size": [300, 400]}, "it changes what the loss measures"),
        ({"optimizer": [{"lr": 1e-3}, {"lr": 1e-2}]}, "a grid tries single keys of a section"),
        ({"optimizer.lr": []}, "grid.optimizer.lr"),
        ({"optimiser.lr": [1e-3]}, "did you mean 'optimizer'?"),
    ):
        assert expected in problems(experiments=[over(grid=grid)])


def test_runs_that_a_grid_of_another_experiment_would_pool(problems, study_file):
    rates = {"optimizer.lr": [1e-3, 1e-2]}
    for other in ({"recipe": "gpt.yaml", "axes": PAIR | rates}, over(seeds=[1])):
        text = problems(experiments=[over(grid=rates), other])
        assert "experiments.1: has runs that differ from others in optimizer.lr alone" in text
    load_study(study_file(experiments=[over(grid=rates), over(activations=["relu"]), over("gpt.yaml")]))


def test_a_follow_up_that_means_nothing(problems):
    for follow_up, expected in (
        ({"finetune": "probs", "seeds": [0]}, "did you mean 'probes'?"),
        ({"finetune": "probes", "seed": [0]}, "did you mean 'experiments.0.follow_ups.0.seeds'?"),
        ({"finetune": "probes", "seeds": [0], "tasks": ["probe_swop"]}, "did you mean 'probe_swap'?"),
        ({"finetune": "probes", "seeds": [0], "data": "GLUE"}, "data is for glue"),
        ({"finetune": "glue", "seeds": [0], "data": "nowhere"}, "no such folder: nowhere"),
        ({"finetune": "squad_v3", "seeds": [0]}, "did you mean 'squad_v2'?"),
        ({"finetune": "squad", "seeds": [0], "settings": {"docstride": 64}}, "settings.doc_stride'?"),
        ({"finetune": "squad", "seeds": [0], "tasks": ["squad"]}, "unknown key"),
        ({"finetune": "probes", "seeds": []}, "experiments.0.follow_ups.0.seeds"),
        ({"eval": "perplexity", "corpuses": "x"}, "did you mean 'experiments.0.follow_ups.0.corpus'?"),
        ({"analyze": "rank", "sequences": 3}, "leave out corpus and sequences"),
        ("perplexity", "'finetune' (probes"),
        ({"evaluate": "perplexity"}, "squad or squad_v2), 'eval' (perplexity or zero-shot) or 'analyze'"),
    ):
        text = problems(experiments=[over(follow_ups=[follow_up])])
        assert expected in text and "study.yaml:" in text and "experiments.0.follow_ups.0" in text
    probes = {"finetune": "probes", "seeds": [0]}
    assert "only a BERT can be fine-tuned" in problems(experiments=[over("gpt.yaml", follow_ups=[probes])])


def test_a_claim_about_what_is_not_run(problems):
    """Six seeds of its activation are not enough where the baseline, or another model, has fewer."""
    six, two = over(seeds=SIX), over("gpt.yaml", seeds=(0, 1))
    for claim, experiments, expected in (
        ({"activation": "rav"}, [six], "did you mean 'raf'?"),
        ({"model": "tiny-brt"}, [six], "did you mean 'tiny-bert'?"),
        ({"task": "cola"}, [six], "no run is fine-tuned or scored on the claim's task, 'cola'"),
        ({"activation": "gelu"}, [six], "claim.activation: 'gelu' is the baseline itself"),
        ({"margins": 1}, [six], "did you mean 'claim.margin'?"),
        ({}, [six, two], "claim: a claim needs 6 pre-training seeds to be judged, and tiny-gpt has 2"),
        ({}, [two, over("gpt.yaml", ["raf"], SIX)], "and tiny-gpt has 2"),
        ({}, [six, over("gpt.yaml", ["gelu", "silu"], SIX)], "on all models, and tiny-gpt has no raf (name the one"),
    ):
        assert expected in problems(claim={"text": "A claim.", "activation": "raf", **claim}, experiments=experiments)


def test_a_stated_comparison_of_what_is_not_run(problems):
    """The GPT has SiLU, the BERT has RAF."""
    for pair, expected in (
        (("raff", "silu"), "comparisons.0.activation: no run has the activation to compare, 'raff'"),
        (("raf", "mish"), "comparisons.0.against: no run has the activation to compare, 'mish'"),
        (("raf", "gelu"), "'gelu' is the baseline, which every activation is compared with anyway"),
        (("raf", "raf"), "comparisons.0: 'raf' is compared with itself"),
        (("raf", "silu"), "comparisons.0: no model is trained with both"),
    ):
        stated = dict(zip(("activation", "against"), pair, strict=True))
        text = problems(comparisons=[stated], experiments=[over(), over("gpt.yaml", ["gelu", "silu"])])
        assert expected in text and text.count("comparisons.0") == 1
    stated = [{"activation": "raf", "against": "silu"}, {"activation": "silu", "against": "raf"}]
    text = problems(comparisons=stated, experiments=[over(activations=["gelu", "raf", "silu"])])
    assert "comparisons.1: the same two are compared already" in text and "comparisons.0" not in text


def test_a_baseline_is_an_activation_or_a_label(problems, study_file):
    """It may be another experiment's."""
    for baseline in ("gelu", "gelu (tune=random-bias:45)"):
        fixed = {"model.activation.name": ["raf"], "optimizer.activation.frozen": [True]}
        experiments = [over(), {"recipe": "bert.yaml", "axes": fixed}]
        assert len(load_study(study_file(baseline=baseline, experiments=experiments)).jobs) == 3
    assert "no run of experiment 1 has the baseline's activation, 'gel'" in problems(baseline="gel")
    assert "did you mean 'gelu'?" in problems(baseline="geluu (tune=bitfit)")


def test_fits_of_functions_that_cannot_be_made(problems):
    asked = {"targets": ["square"], "activations": ["relu"], "sizes": [14, 20], "seeds": [0]}
    for change, expected in (
        ({"targets": ["squar"]}, "approximation.targets: unknown target 'squar' (did you mean 'square'?)"),
        ({"activations": ["reluu"]}, "approximation.activations: unknown activation 'reluu'"),
        ({"sizes": [16]}, "approximation.sizes: a slope needs two sizes or more"),
        ({"activations": ["raf"], "sizes": [5, 64]}, "a network with raf has at least"),
        ({"size": [16]}, "approximation.size: unknown key (did you mean 'approximation.sizes'?)"),
    ):
        text = problems(approximation={**asked, **change})
        assert expected in text and "study.yaml:" in text


def with_follow_ups(*follow_ups, **more):
    return [{"recipe": "bert.yaml", "axes": {**PAIR, "seed": [0, 1]}, "follow_ups": list(follow_ups), **more}]


def test_a_call_points_a_study_at_other_text_and_data(study_file, tiny_recipe, tmp_path):
    tiny_recipe("bert")
    shared = {"seeds": [0], "settings": {"train_size": 100, "epochs": 2}}
    glue = {"finetune": "glue", **shared, "grid": {"lr": [1e-4, 1e-3], "weight_decay": [0, 0.1]}}
    path = study_file(experiments=with_follow_ups(glue, {"finetune": "squad", **shared}))
    keys = ("budget.steps=3", "seed=9", "corpus.files=[other.txt]", "glue.train_size=300", "glue.lr=3e-4")
    jobs, before = load_study(path, Changes(keys, {"glue": str(tmp_path)})).jobs, load_study(path).jobs
    assert {(job.recipe.budget.steps, job.recipe.corpus.files[0]) for job in jobs} == {(3, "other.txt")}
    assert [job.recipe.seed for job in jobs] == [0, 1, 0, 1], "the study's axes stand above"
    own, other = jobs[0].follow_ups
    assert (own.data, own.settings.train_size, own.settings.epochs, own.settings.lr) == (str(tmp_path), 300, 2, 3e-4)
    assert own.grid.axes == ("weight_decay",), "one value was given in the place of a grid's"
    assert other == before[0].follow_ups[1] and before[0].follow_ups[0].data is None


def test_a_folder_is_no_tests_data_and_a_file_no_follow_ups(study_file, tiny_recipe, tmp_path):
    tiny_recipe("bert")
    (file := tmp_path / "own.json").touch()
    (other := tmp_path / "other.json").touch()
    squad = {"finetune": "squad", "seeds": [0], "transfer": [{"task": "squad", "data": str(file)}]}
    path = study_file(experiments=with_follow_ups(squad))
    for given, expected in ((tmp_path, (str(tmp_path), str(file))), (other, (None, str(other)))):
        (found,) = load_study(path, Changes(data={"squad": str(given)})).jobs[0].follow_ups
        assert (found.data, found.transfer[0].data) == expected


def test_what_a_call_cannot_change(problems, actbench, study_file):
    experiments = with_follow_ups(*({"finetune": name, "seeds": [0]} for name in ("glue", "squad", "probes")))
    for call, expected in (
        (Changes(("budget.step=3",)), "--set budget.step=3: budget.step: unknown key"),
        (Changes(("budget",)), "expected key=value"),
        (Changes(("glue.sise=3",)), "--set glue.sise=3: experiments.0.follow_ups.0.settings.sise: unknown key"),
        (Changes(("glue=3",)), "--set glue=3: 'glue' is a follow-up (a setting of it is meant"),
        (Changes(("glu.epochs=3",)), "--set glu.epochs=3: glu: unknown key"),
        (Changes(data={"glu": "."}), "no follow-up is called 'glu' (did you mean 'glue'?)"),
        (Changes(data={"glue": "nowhere"}), "--data glue=nowhere: experiments.0.follow_ups.0.data: no such folder"),
        (Changes(data={"probes": "."}), "data is for glue"),
    ):
        assert expected in problems(call, experiments=experiments)
    path = study_file()
    done = actbench("study", "status", path, "--set", "budget.steps=7", "--json", check=0)
    assert '"total": 7' in done.stdout and '"total": 12' not in done.stdout
    assert "expected NAME=DIR" in actbench("study", "plan", path, "--data", "glue", check=2).stderr


def test_a_change_that_the_study_overrides_is_warned_of(actbench, study_file, tiny_recipe):
    tiny_recipe("bert")
    axes = {"seed": [0], "model.activation": [{"name": "gelu"}, {"name": "raf"}]}
    file = study_file(experiments=[{"recipe": "bert.yaml", "axes": axes, "grid": {"optimizer.lr": [1e-3, 2e-3]}}])
    changes = ("optimizer={lr: 0.1, eps: 1e-6}", "seed=7", "model.dropout=0.2", "model.activation.name=relu")
    options = [word for change in changes for word in ("--set", change)]
    lines = actbench("study", "run", file, *options, "--only", "nothing", check=2).stderr.splitlines()
    warned = [line.split()[2] for line in lines if "has no effect in experiment 1" in line]
    assert warned == ["optimizer.lr", "seed", "model.activation.name"]
