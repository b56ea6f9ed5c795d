"""What goes into a paper unedited: the main table, the methods paragraph and the hyperparameters."""

import csv
import re
import shutil
import subprocess
from itertools import product

import numpy as np
import pytest
from pylatexenc.latexencode import get_builtin_uni2latex_dict
from scipy import stats

from actbench.activations import get
from actbench.analysis.grids import GRID_SEED
from actbench.analysis.plan import Claim, StudyPlan
from actbench.analysis.results import compare_runs
from actbench.report.methods import Formula, Methods, methods
from actbench.report.numbers import NOTHING, Bold
from actbench.report.spelling import SPELLINGS
from actbench.report.tables.comparisons import main_table
from actbench.report.tables.latex import latex
from actbench.report.tables.setup import setup_tables
from support import fake_runs
from support.fake_runs import NOISE
from support.pretraining import train
from support.rows import reported, screen

RATE = ["optimizer.lr"]
RATES = {"gelu": 1e-3, "raf": 2e-3}
SMALL = {"layers": 1, "steps": 20}
needs_latex = pytest.mark.skipif(not shutil.which("pdflatex"), reason="needs pdflatex (texlive-latex-recommended)")


def trained_at(lr):
    return {"optimizer": {"lr": lr, "weight_decay": 0.07}, "batch": {"sequences": 13}}


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """RAF wins in the BERT and loses in the larger GPT. GELU has the better scores, and each its own learning rate."""
    root, runs = tmp_path_factory.mktemp("runs"), []
    models = {"a-gpt": (0.1, {"family": "gpt", "parameters": 900_000}), "the-bert": (-0.1, {})}
    for name, activation, (seed, noise) in product(models, RATES, enumerate(NOISE)):
        shift, more = models[name]
        loss, score = (5.0, 0.7) if activation == "gelu" else (5 + shift + noise, 0.6 + noise)
        recipe = trained_at(RATES[activation])
        runs.append(
            run := fake_runs.pretrain(root, activation, seed, name=name, loss=loss, recipe=recipe, **SMALL, **more)
        )
        if name == "the-bert":
            runs += [
                fake_runs.finetune(root, run, task, score=score + plus) for task, plus in (("rte", 0), ("cola", 0.1))
            ]
    return runs


@pytest.fixture(scope="module")
def grids(runs):
    losses = {"gelu": {5e-4: 5.1, 1e-3: 5.0, 8e-3: 5.2}, "raf": {1e-3: 5.1, 2e-3: 5.0, 8e-3: 5.2}}
    root = runs[0].folder.parent
    models = {"a-gpt": {"family": "gpt", "parameters": 900_000}, "the-bert": {}}
    grids = []
    for name, activation in product(models, losses):
        for lr, loss in losses[activation].items():
            keys = {"name": name, "loss": loss, "recipe": trained_at(lr), **SMALL, **models[name]}
            grids.append(fake_runs.pretrain(root, activation, GRID_SEED, **keys))
    return grids


def test_the_main_table_has_a_row_for_each_activation_and_the_models_from_the_smallest(runs):
    table = main_table(compare_runs(runs, "gelu", chosen=RATE))
    gelu, raf, *_ = (row.cells for row in table.rows)
    low, high = stats.ttest_1samp(np.array(NOISE) - 0.1, 0).confidence_interval()
    milliseconds = f"{1000 * runs[0].recipe.tokens_per_step / 13_000:.1f}"
    assert gelu == ("the-bert", "gelu", "0.43 M", "6", "5.0000", "baseline", NOTHING, "0.001", milliseconds)
    assert raf[4:] == ("4.9002", f"−0.0998 [−{-low:.4f}, −{-high:.4f}]", "better", "0.002", milliseconds)
    assert re.findall(r"\\textbf\{([\d.]+)\}", table.to_latex()) == ["4.9002", "5.0000"]
    assert re.findall(r"\*\*([\d.]+)\*\*", table.to_markdown()) == ["4.9002", "5.0000"]
    rows = list(csv.DictReader(table.to_csv().splitlines()))
    assert [row["verdict"] for row in rows] == ["", "better", "", "worse"]


def test_the_main_table_has_no_time_per_step_if_only_some_runs_were_compiled(tmp_path):
    runs = fake_runs.pairs(tmp_path, **SMALL)
    runs[-1].info["hardware"]["compiled"] = not runs[0].info["hardware"]["compiled"]
    assert {row.cells[-1] for row in main_table(compare_runs(runs, "gelu")).rows} == {NOTHING}


def test_the_main_table_gives_survivors_no_verdict_and_no_bold_face(tmp_path):
    runs = fake_runs.pairs(tmp_path, **SMALL)
    runs.append(fake_runs.failed_copy(fake_runs.pretrain(tmp_path, "raf", 6, finished=False, **SMALL)))
    _, raf = main_table(compare_runs(runs, "gelu")).rows
    assert raf.cells[6] == "runs failed" and not isinstance(raf.cells[4], Bold)


def test_an_activation_whose_runs_all_failed_is_in_the_main_table_and_the_methods(tmp_path):
    runs = fake_runs.pairs(tmp_path, **SMALL)
    runs += [fake_runs.failed_copy(fake_runs.pretrain(tmp_path, "relu", s, finished=False, **SMALL)) for s in (0, 1)]
    results = compare_runs(runs, "gelu")
    assert main_table(results).rows[-1].cells[1::5] == ("relu", "runs failed")
    assert "no verdict on 1 of 2 comparisons" in methods(results).to_markdown()


def test_the_methods_name_an_activation_without_a_formula_and_each_change_to_the_architecture(tmp_path):
    (tmp_path / "mine.py").write_text("def f(x):\n    return x.relu()\n")
    run = fake_runs.pretrain(tmp_path, "relu", **SMALL)
    run.info["recipe"]["model"] |= {"activation": {"name": f"{tmp_path}/mine.py:f"}, "mask_fraction": 0.3}
    text = methods(compare_runs([run], "gelu")).to_markdown()
    assert "f is defined by its source code." in text and "parameters; masked (share of tokens): 0.3)" in text


def test_the_methods_give_the_denominator_and_degrees_that_ran(tmp_path):
    run = fake_runs.pretrain(tmp_path, "raf", **SMALL)
    run.info["recipe"]["model"]["activation"] |= {"version": "B", "degrees": [3, 2]}
    formula = r"\sum_{i=0}^{3} a_i x^i}{1 + \left|\sum_{j=1}^{2} b_j x^j\right|}"
    assert formula in methods(compare_runs([run], "gelu")).to_latex()


def test_a_grid_over_the_rate_of_the_coefficients_is_in_the_methods_and_is_drawn(tmp_path):
    def tried(rate):
        recipe = {"optimizer": {"activation": {"lr": rate}}}
        return fake_runs.pretrain(tmp_path, "raf", GRID_SEED, recipe=recipe, **SMALL)

    runs, grid = fake_runs.pairs(tmp_path, **SMALL), [tried(0.01), tried(0.03), tried(0.003)]
    reported(tmp_path, runs, chosen=["optimizer.activation.lr"], tuning_runs=grid)
    assert re.search(r"For RAF, we tune [^.]* coefficients .* 0.003 to 0.03", (tmp_path / "methods.md").read_text())
    assert (tmp_path / "figures/tuning.pdf").is_file()


def test_quotation_marks_and_options_keep_their_look():
    assert latex('say "no" to --add') == "say ``no'' to -{}-add"


def test_the_methods_have_the_values_of_the_runs(runs, grids):
    paragraph = methods(compare_runs(runs, "gelu", chosen=RATE, tuning_runs=grids))
    values = ["1 layer,", "width 64", "4 heads", "0.43 M", "0.9 M", "20 steps", "of 13 ", "2,048", "decay 0.07"]
    values += [
        "fp32",
        "0.0005 to 0.008",
        "6 seeds",
        "CoLA",
        "RTE",
        "300 training examples",
        "Holm",
        "starts at numerator = (",
        "built-in corpus",
    ]
    for text in (paragraph.to_markdown(), paragraph.to_latex()):
        assert [value for value in values if value not in text] == []
        assert r"\sum_{i=0}^{5} a_i x^i}{1 + \sum_{j=1}^{4} |b_j x^j|}$" in text
        assert text.index("the-bert") < text.index("a-gpt")
        assert "parabola" not in text and "extrapolated" not in text
    untuned = methods(compare_runs(runs, "gelu", chosen=RATE)).to_markdown()
    assert "0.001 (GELU) and 0.002 (RAF)" in untuned and "grid" not in untuned


DECLARING = """from actbench.activations import Activation


class Cubed(Activation):
    formula = "x^3"

    def compute(self, x):
        return x**3
"""


def test_a_run_records_the_formula_of_a_users_activation(tiny_recipe, write):
    file = write(DECLARING, "cubed.py").resolve()
    run = train(tiny_recipe("gpt", budget={"steps": 1}, model={"n_layers": 1, "activation": {"name": f"{file}:Cubed"}}))
    file.unlink()
    assert "$x^3$" in methods(compare_runs([run], "gelu")).to_latex()


def test_the_hyperparameters_have_a_dash_only_where_a_setting_does_not_apply(runs, tmp_path):
    model = runs[0].info["recipe"]["model"] | {"n_kv_heads": 2, "qk_norm": True}
    recipe = {"model": model, "corpus": {"source": "files", "files": ["notes.txt"]}}
    others = [
        fake_runs.pretrain(tmp_path, "raf", seed, name="other", parameters=10**6, recipe=recipe) for seed in (3, 8)
    ]
    for run in others:
        run.info["recipe"]["model"] = model | {"activation": {"name": "raf"}}
    table, _ = setup_tables(compare_runs(runs + others, "gelu", chosen=RATE))
    assert [column.title for column in table.columns[1:]] == ["the-bert", "a-gpt", "other"]
    cells = {setting: of_models for setting, *of_models in (row.cells for row in table.rows)}
    assert cells["corpus"] == ["built-in", "built-in", "notes.txt"] and cells["seeds"] == ["0 to 5", "0 to 5", "3, 8"]
    assert cells["key/value heads"][1:] == ["4", "2"] and cells["norm of queries and keys"][1:] == ["no", "yes"]
    assert {setting for setting in cells if NOTHING in cells[setting]} <= {
        "key/value heads",
        "norm of queries and keys",
    }


def test_a_best_learning_rate_at_the_edge_of_its_grid_is_named_on_the_last_screen(tmp_path):
    losses = {"gelu": {1e-3: 5.0, 2e-3: 5.1, 8e-3: 5.2}, "raf": {5e-4: 5.1, 1e-3: 5.0, 8e-3: 5.2}}
    tuning = [run for name in losses for run in fake_runs.grid(tmp_path, name, losses[name], **SMALL)]
    ending = screen(compare_runs(fake_runs.pairs(tmp_path, **SMALL), "gelu", tuning_runs=tuning))
    assert "No verdict on raf: the best learning rate of gelu, 0.001, is at the edge of its grid" in ending
    assert "Add values of optimizer.lr beyond it" in ending


def test_a_note_keeps_the_users_spelling(tmp_path):
    note = "The raf of our gelu paper"
    reported(tmp_path, fake_runs.pairs(tmp_path, seeds=2, **SMALL), StudyPlan(note=note))
    for name in ("main", "setup", "pretraining-differences"):
        assert note in (tmp_path / f"tables/{name}.tex").read_text(encoding="utf-8")
    assert "RAF &" in (tmp_path / "tables/main.tex").read_text(encoding="utf-8")


def assert_compiles(folder, packages, *sources):
    preamble = rf"\documentclass[twocolumn]{{article}}\usepackage{{{packages}}}\begin{{document}}"
    (folder / "paper.tex").write_text("\n\n".join([preamble, *sources, r"\end{document}"]), encoding="utf-8")
    command = ["pdflatex", "-interaction=nonstopmode", "-draftmode", "paper.tex"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, errors="replace", check=False)
    assert done.returncode == 0, re.findall(r"^!.*\n.*\n.*", done.stdout, re.MULTILINE)[:10]


@pytest.mark.slow
@needs_latex
@pytest.mark.parametrize("packages", ["booktabs", "booktabs,amsmath,amssymb"])
def test_any_character_compiles(tmp_path, packages):
    characters = [*map(chr, range(32, 127)), *map(chr, get_builtin_uni2latex_dict()), *"激活函数🙂"]
    assert_compiles(tmp_path, packages, *(latex(f"a{character}b {character}") for character in characters))


@pytest.mark.slow
@needs_latex
def test_the_formula_of_every_built_in_activation_compiles(tmp_path):
    formulas = [Methods([f"{name} is ", Formula(get(name).formula)]).to_latex() for name in SPELLINGS]
    assert_compiles(tmp_path, "amsmath", *formulas)


@pytest.mark.slow
@needs_latex
def test_the_three_parts_compile_with_any_note(runs, grids, tmp_path):
    note = r"Müller’s «50 %» of $x_1^2$ & \input{x} ≈ σ ≥ 0.5 → 激活 🙂 #1 ~"
    reported(tmp_path, runs, StudyPlan(note=note), chosen=RATE, tuning_runs=grids)
    parts = [rf"\input{{{name}}}" for name in ("methods", "tables/main", "tables/setup")]
    assert_compiles(tmp_path, "amsmath,booktabs,graphicx", *parts)


def test_the_methods_name_margins_scales_and_what_weakens_the_pairing(tmp_path):
    losses = {name: [5 + noise / 10 for noise in NOISE] for name in ("relu", "silu", "poly_relu")}
    runs = fake_runs.over_seeds(tmp_path, {"gelu": [5.0] * 6, **losses}, recipe={"budget": {"minutes": 1.0}}, **SMALL)
    for run in runs[-6:]:
        run.info["recipe"]["model"]["activation_scale"] = "matched"
        run.info["recipe"]["model"]["activation"]["matched_scale"] = {"input": 1.5, "output": 0.5}
    runs.append(fake_runs.pretrain(tmp_path, name="released", **SMALL))
    runs.append(fake_runs.pretrain(tmp_path, "raf", name="released", **SMALL))
    for run in runs[-2:]:
        run.info["recipe"]["model"]["ffn_in_std"] = "as_released"
    plan = StudyPlan(claims=(Claim(text="ReLU wins.", activation="relu", margin=0.01),))
    text = methods(compare_runs(runs, "gelu", plan)).to_markdown()
    expected = ["until their time is up", "as in RAFT's code", "±0.005 nats", "Bonferroni", "model, metric and scale"]
    assert [words for words in expected if words not in text] == []
