"""The shipped recipes and studies load, and the papers' pairs differ only in the activation."""

import re
from pathlib import Path

import pytest

from actbench.activations import canonical
from actbench.config import dump, load_recipe
from actbench.config.reading.resolve import read_chain, validate
from actbench.store.index import flat
from actbench.study import Changes, load_study
from actbench.study.schema import Study
from support.paths import ROOT

RECIPES = ROOT / "recipes"
RAFT = RECIPES / "raft"
PROTOCOLS = sorted(path for path in RAFT.rglob("*.yaml") if not path.name.startswith("pretrain-"))
DOCS = "".join((RECIPES.parent / "docs" / page).read_text(encoding="utf-8") for page in ("recipes.md", "text.md"))
STUDIES = [*sorted((RECIPES / "studies").rglob("*.yaml")), *PROTOCOLS]
SHIPPED = sorted(path for path in RECIPES.rglob("*.yaml") if path not in STUDIES)
# What may differ between a paper's recipe or protocol and the one for two cores: sizes, and rates that go with them.
SIZES = {
    *("name", "title", "model.n_layers", "model.d_model", "model.n_heads", "model.d_ff", "schedule.warmup_fraction"),
    *("batch.sequences", "batch.length", "batch.accumulate", "budget.steps", "optimizer.lr", "tokenizer.file"),
    *("tokenizer.vocab_size", "validation.fraction", "validation.sequences", "validation.every_steps"),
    *("checkpoint.every_steps", "seeds", "epochs", "lr", "grid.activation_lr"),
}


def study(path):
    """Loading only checks that the test sets of a transfer protocol exist, so any file will do."""
    data = {"snli": __file__, "triviaqa": __file__} if path.match("raft/*/transfer.yaml") else {}
    return load_study(path, Changes(data=data))


def differing_keys(*sections):
    first, second = (dict(flat(section.model_dump(mode="json", exclude={"corpus"}))) for section in sections)
    return {key for key in first.keys() | second.keys() if first.get(key) != second.get(key)}


@pytest.mark.parametrize("path", SHIPPED, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_a_shipped_recipe_loads_and_survives_a_dump(path, write):
    recipe = load_recipe(path)
    assert recipe.total_steps and load_recipe(write(dump(recipe))) == recipe


@pytest.mark.slow
@pytest.mark.parametrize("path", STUDIES, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_a_shipped_study_resolves_to_distinct_runs(path):
    if "recipe: hf:" in path.read_text():  # resolving it needs the hub
        assert validate(read_chain(path), Study).experiments[0].follow_ups
        return
    identities = [str(job.recipe.identity()) for job in study(path).jobs]
    assert len(set(identities)) == len(identities) > 1


@pytest.mark.slow
def test_shipped_studies_have_distinct_report_folders_but_for_the_main_job():
    names = [read_chain(path).data["name"] for path in STUDIES if path.stem != "findings"]
    assert len(set(names)) == len(names)


def test_polycoms_ablations_are_the_same_in_every_size():
    def ablation(recipe):
        spec, moe = recipe.model.activation, recipe.model.moe
        options = str(canonical(spec.name, spec.options))
        return spec.name, options, recipe.optimizer.activation.frozen, moe and moe.activation_sharing

    nano, small, paper = (
        {ablation(job.recipe) for job in study(Path(f"polycom-{size}")).jobs}
        for size in ("ablations", "small", "paper")
    )
    assert nano <= small == paper and len(nano) == 17


@pytest.mark.parametrize("example", re.findall(r"```yaml\n(.*?)```", DOCS, flags=re.DOTALL))
def test_the_examples_in_the_docs_load(example, write):
    text = "extends: small/bert\n" + re.sub(r"extends:.*", "", example)
    assert load_recipe(write(text)) != load_recipe(Path("small/bert"))


def test_the_papers_pairs_differ_only_in_the_activation():
    raft = ([f"raft/{size}/pretrain-bert-{name}" for name in ("raf", "gelu")] for size in ("paper", "nano"))
    for pair in (*raft, ["polycom/dense-paper", "polycom/dense-paper-swiglu"]):
        first, second = (load_recipe(Path(name)) for name in pair)
        keys = differing_keys(first, second)
        assert keys and all(key.startswith("model.activation") for key in keys) and first.corpus == second.corpus


def test_rafts_nano_recipe_differs_from_the_papers_only_in_sizes_and_positions():
    nano, paper = (load_recipe(RAFT / size / "pretrain-bert-raf.yaml") for size in ("nano", "paper"))
    assert differing_keys(nano, paper) <= {*SIZES, "model.positions"} and paper.model.ffn_in_std == "matched"


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted({path.name for path in PROTOCOLS}))
def test_rafts_nano_protocols_differ_from_the_papers_only_in_sizes(name):
    nano, paper = (study(RAFT / size / name) for size in ("nano", "paper"))
    for small, large in zip(nano.study.experiments, paper.study.experiments, strict=True):
        assert small.recipe == large.recipe and small.axes["model"] == large.axes["model"]
        for pair in zip(small.follow_ups, large.follow_ups, strict=True):
            keys = {key.removeprefix("settings.") for key in differing_keys(*pair)}
            assert keys <= SIZES or (keys <= {*SIZES, "tune"} and all("random-bias" in f.settings.tune for f in pair))
    for loaded, size in ((nano, "nano"), (paper, "paper")):
        for path in (RAFT / size).glob("pretrain-*.yaml"):
            assert load_recipe(path).identity() in [job.recipe.identity() for job in loaded.jobs]
