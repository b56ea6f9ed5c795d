"""Every problem of a study file is reported before anything runs, with its place and a suggestion."""

import pytest

from actbench.messages import log, muted
from actbench.study import Changes, load_study
from support.commands import command
from support.faults import refusal
from support.studies import experiment, finetuning, planned

ONE = experiment("gpt.yaml")
SIX, TWO = experiment(seeds=range(6)), experiment("gpt.yaml", seeds=(0, 1))
PROBES, GLUE, SQUAD = ({"finetune": name, "seeds": [0]} for name in ("probes", "glue", "squad"))


@pytest.fixture(autouse=True)
def _recipes(tiny_recipe, write):
    """Writes bert.yaml and gpt.yaml into the working folder."""
    tiny_recipe("bert")
    tiny_recipe("gpt")


@pytest.fixture
def problems(study_file):
    """The message that refuses a study of these experiments and keys."""
    return lambda *experiments, **keys: refusal(load_study, study_file(experiments=list(experiments), **keys))


def test_problems_of_all_experiments_come_at_once(problems, tmp_path):
    axes = {"model.activation.name": ["gelu", "raff"], "sed": [0], "model.activation": [{"name": "gelu"}]}
    text = problems({"recipe": "bert.yaml", "axes": axes}, experiment("gtp.yaml"))
    line = (tmp_path / "study.yaml").read_text().partition("sed:")[0].count("\n") + 1
    assert f"study.yaml:{line}: sed: unknown key (did you mean 'seed'?)" in text
    assert "did you mean 'raf'?" in text and "no such file" in text and "'model.activation' sets it too" in text


def test_a_grid_that_cannot_choose_is_refused(problems):
    for grid, expected in (
        ({"seed": [1, 2]}, "grid.seed: seeds are not tuned"),
        ({"model.activation.name": ["relu"]}, "grid.model.activation.name: 'model.activation.name' sets it too"),
        ({"tokenizer.vocab_size": [300, 400]}, "it changes what the loss measures"),
        ({"model.mask_fraction": [0.1, 0.2]}, "it changes what the loss measures"),
        ({"optimizer": [{"lr": 1e-3}, {"lr": 1e-2}]}, "each entry of a grid must name exactly one setting"),
        ({"optimizer.lr": []}, "grid.optimizer.lr"),
    ):
        assert expected in problems(experiment(grid=grid))


def test_runs_that_the_grid_of_another_experiment_would_pool_are_refused(problems, study_file):
    searched = experiment(grid={"optimizer.lr": [1e-3, 1e-2]})
    text = problems(searched, experiment(seeds=[1]))
    assert "experiments.1: has runs that differ from others only in optimizer.lr" in text
    load_study(study_file(experiments=[searched, experiment(activations=["relu"]), experiment("gpt.yaml")]))


def test_a_meaningless_follow_up_is_refused(problems):
    for follow_up, expected in (
        ({**PROBES, "finetune": "probs"}, "did you mean 'probes'?"),
        ({**PROBES, "tasks": ["probe_swop"]}, "did you mean 'probe_swap'?"),
        ({**PROBES, "data": "GLUE"}, "data is for glue"),
        ({**PROBES, "grid": {"lr": []}}, "grid.lr: no values to try"),
        ({**PROBES, "grid": {"lr": [1e-4]}, "settings": {"protocol": "official"}}, "would select on the test data"),
        ({**PROBES, "settings": {"tune": "activation"}}, "no run has an activation with coefficients (use 'head'"),
        ({**GLUE, "data": "nowhere"}, "no such folder: nowhere"),
        ({**GLUE, "data": "bert.yaml"}, "is a file, not a folder: bert.yaml"),
        ({**SQUAD, "settings": {"docstride": 64}}, "settings.doc_stride'?"),
        ({"analyze": "rank", "sequences": 3}, "leave out corpus and sequences"),
        ({"evaluate": "perplexity"}, "needs a key that says what to do"),
    ):
        text = problems(experiment(activations=["gelu"], follow_ups=[follow_up]))
        assert expected in text and "study.yaml:" in text and "experiments.0.follow_ups.0" in text
    assert "SQuAD needs a BERT" in problems(experiment("gpt.yaml", follow_ups=[{"finetune": "squad", "seeds": [0]}]))


def test_missing_data_is_reported_at_its_follow_up(study_file, tmp_path):
    follow_ups = [finetuning(tmp_path, train_size=10**6), {"eval": "perplexity", "corpus": "nowhere/*.txt"}]
    first, second = refusal(planned, study_file(experiments=[experiment(follow_ups=follow_ups)])).splitlines()
    assert "study.yaml:" in first and "experiments.0.follow_ups.0: sst2 has" in first
    assert "experiments.0.follow_ups.1: nowhere/*.txt: matches no file" in second and not (tmp_path / "runs").exists()


def test_a_claim_that_the_runs_cannot_judge_is_refused(problems):
    for claim, experiments, expected in (
        ({"activation": "rav"}, [SIX], "did you mean 'raf'?"),
        ({"model": "tiny-brt"}, [SIX], "did you mean 'tiny-bert'?"),
        ({"task": "cola"}, [SIX], "no run is fine-tuned or scored on the claim's task"),
        ({"activation": "gelu"}, [SIX], "is the baseline itself"),
        ({}, [SIX, ONE], "needs 2 pre-training seeds to be judged, and tiny-gpt has 1"),
        ({}, [ONE, experiment("gpt.yaml", ["raf"], range(6))], "and tiny-gpt has 1"),
        ({}, [SIX, experiment("gpt.yaml", ["gelu", "silu"])], "about all models, and tiny-gpt has no raf"),
    ):
        assert expected in problems(*experiments, claim={"text": "A claim.", "activation": "raf", **claim})


def test_each_of_several_claims_is_checked(problems):
    raf = {"text": "A claim.", "activation": "raf"}
    assert "claims.1.activation" in problems(SIX, claims=[raf, {**raf, "activation": "ralf"}])
    assert "claims.0 is about the same comparison" in problems(SIX, claims=[raf, {**raf, "margin": 0.1}])
    assert "both 'claim' and 'claims'" in problems(SIX, claim=raf, claims=[raf])


def test_a_comparison_without_runs_or_purpose_is_refused(problems):
    for pairs, expected in (
        ([("raf", "mish")], "comparisons.0.against: no run has the activation to compare"),
        ([("raf", "gelu")], "comparisons.0: 'gelu' is the baseline"),
        ([("raf", "raf")], "comparisons.0: 'raf' is compared with itself"),
        ([("raf", "silu")], "comparisons.0: no model is trained with both"),
        ([("raf", "silu"), ("silu", "raf")], "comparisons.1: duplicate comparison"),
    ):
        stated = [{"activation": activation, "against": against} for activation, against in pairs]
        assert expected in problems(experiment(), experiment("gpt.yaml", ["gelu", "silu"]), comparisons=stated)


def test_a_matched_function_may_be_compared_with_the_baseline_as_written_unless_that_is_done_anyway(
    problems, study_file
):
    axes = {"model.activation.name": ["gelu", "silu", "tanh"], "model.activation_scale": ["as_written", "matched"]}
    both_scales = {"recipe": "gpt.yaml", "axes": axes}
    stated = {"activation": "tanh (matched scale)", "against": "silu"}
    load_study(study_file(baseline="silu", comparisons=[stated], experiments=[both_scales]))
    assert "'gelu' is the baseline" in problems(both_scales, comparisons=[{**stated, "against": "gelu"}])


def test_the_baseline_may_be_a_label_and_in_another_experiment(problems, study_file):
    load_study(study_file(baseline="gelu (tune=bitfit)", experiments=[experiment(), experiment(activations=["relu"])]))
    assert "has the baseline's activation, 'gel' (did you mean 'gelu'?)" in problems(experiment(), baseline="gel")


def test_impossible_fits_are_refused(problems):
    text = problems(experiment(), approximation={"targets": ["squar"], "activations": ["reluu"], "sizes": [16]})
    assert all(f"approximation.{key}: " in text for key in ("targets", "activations", "sizes"))


def test_set_and_data_change_recipes_and_follow_ups(study_file):
    glue = {**GLUE, "settings": {"epochs": 2}, "grid": {"lr": [1e-4, 1e-3], "weight_decay": [0, 0.1]}}
    path = study_file(experiments=[experiment(follow_ups=[glue, SQUAD])])
    job = load_study(path, Changes(("budget.steps=3", "glue.lr=3e-4"), {"glue": "."})).jobs[0]
    assert job.recipe.budget.steps == 3
    glue, squad = job.follow_ups
    assert (glue.data, glue.settings.epochs, glue.settings.lr, glue.grid.axes) == (".", 2, 3e-4, ("weight_decay",))
    assert squad == load_study(path).jobs[0].follow_ups[1]


def test_data_gives_a_folder_to_the_follow_up_and_a_file_to_its_test(study_file):
    squad = {**SQUAD, "transfer": [{"task": "squad", "data": "bert.yaml"}]}
    path = study_file(experiments=[experiment(follow_ups=[squad])])
    for data, expected in {".": (".", "bert.yaml"), "gpt.yaml": (None, "gpt.yaml")}.items():
        (squad,) = load_study(path, Changes(data={"squad": data})).jobs[0].follow_ups
        assert (squad.data, squad.transfer[0].data) == expected


def test_bad_options_are_quoted_as_they_were_typed(study_file):
    path = study_file(experiments=[experiment(follow_ups=[GLUE])])
    for options, expected in {
        "--set budget.step=3": "--set budget.step=3: budget.step: unknown key",
        "--set glue.sise=3": "--set glue.sise=3: experiments.0.follow_ups.0.settings.sise: unknown key",
        "--set glue=3": "--set glue=3: 'glue' is a downstream job",
        "--set activation_lr=1e-6": "(did you mean 'glue.activation_lr'?)",
        "--data glu=.": "--data glu: no downstream job is called 'glu' (did you mean 'glue'?)",
        "--data glue=nowhere": "--data glue=nowhere: experiments.0.follow_ups.0.data: no such folder",
        "--data glue": "expected NAME=DIR",
        "--launcher-set =job=": "expected key=value",
    }.items():
        assert expected in command("study", "run", path, *options.split(), check=2).stderr


@pytest.mark.slow
def test_a_warning_about_every_recipe_is_given_once_even_if_it_was_muted_first(study_file, monkeypatch):
    def warn(recipe):
        with muted():
            log.warning("this recipe is odd")
        log.warning("this recipe is odd")

    monkeypatch.setattr("actbench.training.plan.check_zero_start", warn)
    assert command("study", "plan", study_file()).stderr.count("this recipe is odd") == 1


def test_set_must_reach_an_experiment(tiny_recipe, study_file):
    tiny_recipe()
    change, short = Changes(("budget.steps=7",)), experiment(activations=["gelu"])
    short["axes"] |= {"name": ["short"], "budget.steps": [2]}
    assert "--set budget.steps=7" in refusal(load_study, study_file(experiments=[short]), change)
    loaded = load_study(study_file(experiments=[short, experiment(activations=["gelu"])]), change)
    assert [job.recipe.budget.steps for job in loaded.jobs] == [2, 7] and len(loaded.warnings) == 1


def test_an_option_that_a_later_axis_drops_is_refused(tiny_recipe, write):
    def study(*axes):
        experiments = f"[{{recipe: bert.yaml, axes: {{{', '.join(axes)}}}}}]"
        return write(f"{{name: s, title: t, baseline: raf, experiments: {experiments}}}")

    tiny_recipe(model={"activation": {"name": "gelu"}})
    degrees, name = "model.activation.degrees: [[3, 2]]", "model.activation.name: [raf]"
    assert "r.yaml:1: model.activation.degrees" in refusal(load_study, study(degrees, name))
    assert "--set model.activation.x=1" in refusal(load_study, study(name), Changes(("model.activation.x=1",)))
    (job,) = load_study(study(name, degrees)).jobs
    assert list(job.recipe.model.activation.options["degrees"]) == [3, 2]


def test_a_study_that_extends_another_has_that_ones_recipes(study_file, write, tmp_path):
    (tmp_path / "shared").mkdir()
    study_file().rename("shared/study.yaml")
    write("{extends: ../bert.yaml, name: shared}", "shared/bert.yaml")
    assert load_study(write("extends: shared/study.yaml")).jobs[0].recipe.name == "tiny-bert", "its own comes first"
    (tmp_path / "other").mkdir()
    assert load_study(write("extends: ../shared/study.yaml", "other/r.yaml")).jobs[0].recipe.name == "shared"


def test_a_million_combinations_are_refused_before_any_is_resolved(problems):
    many = {"recipe": "bert.yaml", "axes": {"seed": [*range(1000)], "budget.steps": [*range(1, 1001)]}}
    assert "experiments.0: its combinations make 1,000,000 recipes, and the limit is 50,000" in problems(many)
    grid = {key: [n / 1000 for n in range(1, 101)] for key in ("lr", "weight_decay", "eps")}
    assert "2,000,000 fine-tunings" in problems(experiment(follow_ups=[{**SQUAD, "grid": grid}]))


def test_set_reaches_every_kind_of_follow_up(study_file):
    follow_ups = [{"eval": "zero-shot", "tasks": ["piqa"]}, {"eval": "perplexity"}, {"analyze": "activity"}]
    path = study_file(experiments=[experiment("gpt.yaml", follow_ups=follow_ups)])
    keys = ("zero-shot.limit=7", "perplexity.corpus=a.txt", "activity.sequences=3")
    tasks, text, analysis = load_study(path, Changes(keys)).jobs[0].follow_ups
    assert (tasks.limit, text.corpus, analysis.sequences) == (7, "a.txt", 3)
    for key, expected in {
        "zero_shot.limit=7": "no downstream job is called 'zero_shot' (did you mean 'zero-shot'?)",
        "glue.lr=1": "no downstream job is called 'glue'",
        "zero-shot.limt=7": "experiments.0.follow_ups.0.limt: unknown key",
        "activation=relu": "activation: unknown key",
    }.items():
        assert f"--set {key}: {expected}" in refusal(load_study, path, Changes((key,)))


def test_a_plan_says_when_no_model_has_the_seeds_for_a_verdict(study_file):
    def warnings(*experiments):
        return command("study", "plan", study_file(experiments=list(experiments))).stderr

    one = experiment(seeds=[0], grid={"optimizer.lr": [1e-3, 1e-2]})  # the grid's seed makes no pair
    assert (
        "too few seeds for any verdict: a verdict needs 2 paired pre-training seeds, and the study has 1"
        in warnings(one)
    )
    assert "the study has 1" in warnings(ONE, experiment("gpt.yaml", ["gelu"], range(6)))
    assert "too few" not in warnings(SIX, ONE)


def test_a_study_and_a_recipe_are_told_apart_in_one_line():
    for words in ("recipe show", "recipe check", "pretrain --recipe"):
        stderr = command(*words.split(), "raft-glue", check=2).stderr
        assert stderr == "raft-glue: is a study, not a recipe (see its runs: actbench study plan raft-glue)\n"
    stderr = command("study", "plan", "gpt.yaml", check=2).stderr
    assert stderr == "gpt.yaml: is a recipe, not a study (train it: actbench pretrain --recipe gpt.yaml)\n"
