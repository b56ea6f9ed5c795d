"""Compared runs differ only in the activation and the seeds; cohorts and variants have distinct names."""

from actbench.analysis.cohorts import cohorts
from actbench.analysis.labels import label, labels
from actbench.analysis.results import compare_runs
from support import fake_runs
from support.faults import refusal


def names_of(root, *recipes):
    """The names of the cohorts of GELU's runs with these recipes."""
    return [cohort.name for cohort in cohorts(fake_runs.pretrain(root, "gelu", recipe=recipe) for recipe in recipes)]


def test_a_cohort_has_one_variant_per_activation_and_one_run_per_seed(tmp_path):
    names = ("raf", "gelu")
    runs = [fake_runs.pretrain(tmp_path, name, seed, name=f"nano-{name}") for name in names for seed in (1, 0)]
    (cohort,) = cohorts(runs)
    assert (cohort.name, cohort.task) == ("nano-gelu / nano-raf", None), "names do not matter"
    assert [variant.label for variant in cohort.variants] == ["gelu", "raf"]
    assert [list(variant.runs) for variant in cohort.variants] == [[(0, 0), (1, 0)]] * 2
    runs[0].info["origin"] = {"from": "hf:somewhere"}
    assert cohorts(runs[:1])[0].measure == "import", "a pretrained checkpoint is no pre-training"


def test_the_values_that_differ_distinguish_cohorts_of_one_name(tmp_path):
    names = names_of(tmp_path, {"budget": {"steps": 200}}, {"budget": {"tokens": 819_200}})
    assert names == ["bert-nano (budget.steps=200)", "bert-nano (budget.tokens=819200)"]
    parts = [[{"weight": w, "source": "files", "files": ["a.txt"]} for w in (1.0, last)] for last in (2.0, 3.0)]
    long = [{"corpus": {"source": "mixture", "parts": sources}} for sources in parts]
    many = [{}, {"batch": {"sequences": 8, "length": 64, "accumulate": 4}, "optimizer": {"lr": 1e-4}}]
    for recipes in (long, many):
        names = names_of(tmp_path, *recipes)
        assert len(set(names)) == 2 and all(name.startswith("bert-nano #") for name in names), "a hash stands for them"


def test_a_model_has_one_name_before_and_after_fine_tuning(tmp_path):
    slow, fast = (fake_runs.pretrain(tmp_path, "gelu", recipe={"optimizer": {"lr": lr}}) for lr in (1e-4, 1e-3))
    tuned = [fake_runs.finetune(tmp_path, fast, settings={"train_size": n}) for n in (100, 300)]
    assert [(cohort.name, cohort.task) for cohort in cohorts([slow, fast, *tuned])] == [
        ("bert-nano (optimizer.lr=0.0001)", None),
        ("bert-nano (optimizer.lr=0.001)", None),
        ("bert-nano (optimizer.lr=0.001, train_size 100)", "sst2"),
        ("bert-nano (optimizer.lr=0.001, train_size 300)", "sst2"),
    ]


def test_models_of_different_texts_keep_their_hash_on_every_task(tmp_path):
    corpora = [{"corpus": {"source": "files", "files": [name]}} for name in "ab"]
    parents = [fake_runs.pretrain(tmp_path, recipe=corpus) for corpus in corpora]
    record = parents[0].folder / "run.json"
    record.write_text(record.read_text().replace("c0ffee12", "c0ffee13"))
    fake_runs.reseal(parents[0])
    tuned = [fake_runs.finetune(tmp_path, parents[i], task) for i, task in ((0, "rte"), (1, "rte"), (1, "cola"))]
    names = {run: cohort.name for cohort in cohorts(parents + tuned) for run in cohort.runs}
    assert names[parents[0]] == names[tuned[0]] != names[parents[1]] == names[tuned[1]] == names[tuned[2]]


def test_paths_requested_hardware_the_activations_optimiser_and_newer_keys_do_not_split_a_cohort(tmp_path):
    files = [{"corpus": {"source": "files", "files": [name]}} for name in ("a.txt", "b.txt")]
    parts = [[{"weight": w, **file["corpus"]} for w in (1.0, 3.0)] for file in files]
    mixtures = [{"corpus": {"source": "mixture", "parts": sources}} for sources in parts]
    changes = [
        {"hardware": {"device": "cpu", "precision": "fp32", "compile": "never"}},
        {"optimizer": {"lr": 1e-3, "activation": {"lr": 5e-4}}},
        {"model": {**fake_runs.pretrain(tmp_path, "raf").info["recipe"]["model"], "ffn_in_std": "matched"}},
        {"validation": {"sets": {"news": files[0]["corpus"]}, "every_steps": 7}},
    ]
    for recipes in (files, mixtures, *(({}, change) for change in changes)):
        assert len(names_of(tmp_path, *recipes)) == 1, recipes


def test_the_precision_of_training_splits_cohorts_also_of_evaluations(tmp_path):
    parents = [fake_runs.pretrain(tmp_path, name) for name in ("gelu", "relu")]
    evaluations = [fake_runs.perplexity(tmp_path, parent) for parent in parents]
    tuned = [fake_runs.finetune(tmp_path, parent) for parent in parents]
    record = parents[0].folder / "run.json"
    record.write_text(record.read_text().replace("fp32", "bf16"))
    fake_runs.reseal(parents[0])
    for runs, key in ((parents, "precision"), (evaluations, "precision"), (tuned, "pretraining_precision")):
        assert [c.name for c in cohorts(runs)] == [f"bert-nano (hardware.{key}={p})" for p in ("bf16", "fp32")]


def test_a_newer_run_replaces_its_repeat(tmp_path):
    hardware = {"hardware": {"device": "cpu", "precision": "fp32", "compile": "never"}}
    old, new = fake_runs.pretrain(tmp_path, "gelu"), fake_runs.pretrain(tmp_path, "gelu", recipe=hardware)
    old.info["created"], new.info["created"] = "2026-01-01T00:00:00+00:00", "2026-01-02T00:00:00+00:00"
    (variant,) = cohorts([new, old])[0].variants
    assert variant.ids == (new.id,) and variant.repeats == (old,)


def test_a_baseline_is_named_by_its_label_or_by_an_activation_that_one_variant_has(tmp_path):
    runs = [fake_runs.pretrain(tmp_path, "raf", options={"init": init}) for init in ("relu", "tanh")]
    runs.append(fake_runs.pretrain(tmp_path, "gelu", options={"approximate": "tanh"}))
    results = compare_runs(runs, "gelu")
    (setup,) = results.sides
    found = {name: results.find(name, setup) for name in ("gelu", "raf (init=relu)", "raf")}
    assert found == {"gelu": "gelu (approximate=tanh)", "raf (init=relu)": "raf (init=relu)", "raf": None}
    assert "raf (init=relu), raf (init=tanh)" in results.why_not_found("raf", setup)
    hint = results.why_not_found("gelu (approximate=erf)", setup, may_be_mistyped=True)
    assert "did you mean 'gelu (approximate=tanh)'" in hint


def test_a_users_activation_is_called_by_its_class_and_distinguished_by_the_files_content(tmp_path):
    runs = [fake_runs.pretrain(tmp_path, "gelu", seed) for seed in (0, 1)]
    for run in runs:
        run.info["recipe"]["model"]["activation"] = {"name": f"{fake_runs.OWN}:Cube", "scale": 2}
        run.info["code"] = {"layers.0": f"the file's hash {run.seed}"}
    (cohort,) = cohorts(runs[:1])
    assert cohort.variants[0].label == "Cube (scale=2)"
    results = compare_runs(runs[:1], "some/where/mine.py:Cube")
    assert list(results.baselines.values()) == ["Cube (scale=2)"]
    assert all(variant.label.startswith("Cube (scale=2) #") for variant in cohorts(runs)[0].variants)


def with_overrides(root, *overrides, **changes):
    run = fake_runs.pretrain(root, "gelu", **changes)
    run.info["recipe"]["model"]["activation_overrides"] = list(overrides)
    run.info["model"]["activation_parameters"] = 10
    return run


def test_a_label_names_the_layers_that_differ(tmp_path):
    upper = {"layers": "2-3", "name": "poly_norm", "order": 2}
    for overrides, expected in (
        ([upper], "gelu (layers 2-3 poly_norm order=2)"),
        ([upper, {"slot": "layers.2", "name": "gelu"}], "gelu (layer 3 poly_norm order=2)"),
        ([{"layers": "1", "name": "gelu"}], "gelu"),
        ([{"slot": "pooler", "name": "gelu"}], "gelu (pooler gelu)"),
    ):
        assert label(with_overrides(tmp_path, *overrides)) == expected


def test_a_label_has_options_a_hash_of_long_ones_and_where_it_matters_how_coefficients_learn(tmp_path):
    fast = {"optimizer": {"lr": 1e-3, "activation": {"lr_multiplier": 10.0}}}
    assert label(fake_runs.pretrain(tmp_path, "raf", options={"init": "relu"})) == "raf (init=relu)"
    assert label(fake_runs.pretrain(tmp_path, "gelu", recipe=fast)) == "gelu"
    slow, quick = fake_runs.pretrain(tmp_path, "raf"), fake_runs.pretrain(tmp_path, "raf", recipe=fast)
    assert labels([quick]) == ["raf"] and labels([slow, quick]) == ["raf", "raf (lr_multiplier=10.0)"]
    overrides = [{"slot": "pooler", "frozen": True}, {"layers": "0-1", "lr": 0.1, "schedule": "constant"}]
    run = with_overrides(tmp_path, recipe={"optimizer": {"lr": 1e-3, "activation_overrides": overrides}})
    assert label(run) == "gelu (pooler frozen=True, layers 0-1 lr=0.1, layers 0-1 schedule=constant)"

    def fitted(last):
        numbers = {"numerator": [0.02, 0.5, 1.6, last], "denominator": [0.5, 2.3]}
        return label(with_overrides(tmp_path, {"slot": "layers.0", "name": "raf", "degrees": [3, 2], **numbers}))

    assert fitted(1.0).startswith("gelu (layer 0 raf degrees=[3, 2] denominator=[0.5, 2.3], numbers #")
    assert fitted(1.0) == fitted(1.0) != fitted(2.0)


def test_a_run_of_another_version_is_named(tmp_path):
    run = fake_runs.pretrain(tmp_path, "gelu")
    run.info["recipe"]["model"]["pooler_activation"] = {"name": "tanh"}
    assert all(words in refusal(label, run) for words in (f"{run.id}/run.json", "another version", "pooler_activation"))


def test_a_grid_may_have_keys_of_the_activation_and_of_sections_that_a_model_lacks(tmp_path):
    chosen = ["optimizer.activation.lr", "model.activation.init", "model.moe.router_z"]
    assert len(cohorts(fake_runs.pairs(tmp_path, seeds=1), chosen)) == 1
