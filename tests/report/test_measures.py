"""A claim can be about any measure of a run: its loss on other texts, a score, bits per byte, or an analysis.

All tests read one made-up study, in which the right answers are known. SiLU is better than SwiGLU by GAINS, one number
for each seed, and every measure shows a fixed multiple of that: a gain of 2 is 0.2 nats of loss, and 2 points on SciQ.
So `{"task": "sciq"}` in CLAIMS must be supported, with a difference of GAIN.

The model `quarter` is the control: SwiGLU after fewer steps. PIQA's accuracy and the similarity are made not to show
that it is worse, so claims on those two must get no verdict.
"""

import shutil
from dataclasses import replace
from datetime import UTC, datetime

import numpy as np
import pandas as pd
import pytest
import yaml
from collect import collect
from study_tables import comparison_on_tasks, results_of

from actbench.analysis.plan import Claim, Statement, StudyPlan, preregistered_at
from actbench.analysis.quantities import text_name
from actbench.analysis.results import compare_runs
from actbench.report.claims import judged_claims
from actbench.report.tables.by_task import suite_tables
from actbench.study import Changes, Study, load_study
from actbench.study.selection import select
from support import fake_runs
from support.faults import refusal
from support.studies import planned

GAINS = 2 + 100 * np.array(fake_runs.NOISE)  # of SiLU over SwiGLU, by seed; GELU gains a quarter of that
GAIN = GAINS.mean()
CLAIMS = [  # each with its verdict and its difference
    ({}, "supported", -GAIN / 10),
    ({"measure": "loss", "task": "texts"}, "supported", -GAIN / 5),
    ({"measure": "loss", "task": "news", "margin": 1}, "refuted", -GAIN / 10),
    ({"task": "sciq", "paper": 1.1}, "supported", GAIN),
    ({"task": "piqa", "paper": "+3.07 points"}, "cannot be judged", GAIN),
    ({"measure": "bits_per_byte", "task": "piqa"}, "supported", -GAIN / 100),
    ({"measure": "bits_per_byte", "task": "zero-shot", "against": "gelu"}, "supported", -0.75 * GAIN / 100),
    ({"measure": "rank_up", "direction": "higher"}, "cannot be judged", GAIN),
    ({"measure": "rank_down", "direction": "higher", "against": "gelu"}, "refuted", -0.75 * GAIN),
    ({"measure": "similarity", "direction": "lower"}, "cannot be judged", -GAIN / 300),
    ({"measure": "units_needed", "direction": "lower"}, "supported", -GAIN),
    ({"measure": "largest_input", "direction": "lower"}, "refuted", GAIN),
]
FOLLOW_UPS = [
    *({"eval": "perplexity", "corpus": text} for text in ("news.txt", "plays")),
    {"eval": "zero-shot", "tasks": ["piqa", "sciq"]},
    *({"analyze": analysis} for analysis in ("rank", "similarity", "units")),
]
USUAL = {"text": "A claim.", "activation": "silu", "model": "whole"}


def experiment(name, steps, activations, follow_ups=FOLLOW_UPS):
    axes = {"name": [name], "budget.steps": [steps], "seed": list(range(6)), "model.activation.name": activations}
    return {"recipe": "femto/gpt", "axes": axes, "follow_ups": follow_ups}


STUDY = {
    "name": "mine",
    "title": "Mine",
    "baseline": "swiglu",
    "controls": {"whole": "quarter"},
    "comparisons": [{"activation": "silu", "against": "gelu"}],
    "claims": [USUAL | keys for keys, _, _ in CLAIMS],
    "experiments": [experiment("whole", 20, ["swiglu", "gelu", "silu"]), experiment("quarter", 5, ["swiglu"])],
}


def written(folder, **changes):
    (folder / "mine.yaml").write_text(yaml.safe_dump(STUDY | changes), encoding="utf-8")
    return folder / "mine.yaml"


def model(root, activation, seed, gain, piqa, similarity, name="whole", steps=20):
    """A run and its follow-ups. All of them show its `gain`, except the accuracy on PIQA and the similarity."""
    parent = fake_runs.pretrain(root, activation, seed, name=name, layers=1, steps=steps, loss=5 - gain / 10)
    by_shape = 58 if activation == "swiglu" else 60

    def matrix(rank):
        return {"effective_rank": rank, "effective_rank_of_random": rank / by_shape}

    slots = {f"layers.{i}": {"in": matrix(50 + i + gain), "gate": matrix(9), "out": matrix(40 - gain)} for i in (0, 1)}
    far = 0.5 - similarity / 100
    cosines = [[1, 0, 0, 0], [0, 1, 0.8, far], [0, 0.8, 1, 0.8], [0, far, 0.8, 1]]
    block = {"units": 64, "share_needed": 0.4 - gain / 100, "largest_input": 2, "largest_arguments": [3]}
    blocks = {"layers.0": block, "layers.1": block | {"largest_input": 20 + gain}}
    return [
        parent,
        fake_runs.perplexity(root, parent, f"{root.name}/news.txt", 6 - gain / 10),
        fake_runs.perplexity(root, parent, f"{root.name}/plays", 8 - 3 * gain / 10),
        fake_runs.zero_shot(root, parent, "sciq", 0.6 + gain / 100, bits_per_byte=2 - gain / 100, cut_items=7),
        fake_runs.zero_shot(root, parent, "piqa", 0.5 + piqa / 100, bits_per_byte=3 - gain / 100, cut_items=0),
        fake_runs.analysis(root, parent, "rank", {"slots": slots}),
        fake_runs.analysis(root, parent, "similarity", {"cosines": cosines}),
        fake_runs.analysis(root, parent, "units", {"slots": blocks, "cett": 0.1}),
    ]


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """They lie in two folders. The control is surely better on PIQA, and has the baseline's similarity."""
    roots, runs = [tmp_path_factory.mktemp("runs") for _ in range(2)], []
    for seed, gain in enumerate(GAINS):
        root = roots[seed % 2]
        for activation, plus in (("swiglu", 0), ("gelu", gain / 4), ("silu", gain)):
            runs += model(root, activation, seed, plus, plus, plus)
        runs += model(root, "swiglu", seed, -3 * gain, piqa=gain, similarity=gain - 2, name="quarter", steps=5)
    return runs


def stated(**changes):
    keys = {key: STUDY[key] for key in ("baseline", "controls", "claims")}
    return Statement(**{"time": datetime.now(UTC), "finished": 0, **keys, **changes})


def compared(runs):
    study = Study(**STUDY)
    planned = {"claims": tuple(study.claims), "comparisons": tuple(study.comparisons), "controls": study.controls}
    return compare_runs(runs, "swiglu", StudyPlan(statements=(stated(),), **planned))


@pytest.fixture(scope="module")
def results(runs):
    return compared(runs)


def on(results, **keys):
    plan = replace(results.plan, claims=(Claim(**USUAL | keys),))
    return judged_claims(replace(results, plan=plan))[0]


def said(results, **keys):
    return " ".join(on(results, **keys).sentences)


def test_each_measure_has_its_difference_and_its_verdict(results):
    for keys, verdict, mean in CLAIMS:
        (finding,) = on(results, **keys).facts()["findings"]
        assert (finding["verdict"], finding["mean"]) == (verdict, pytest.approx(mean)), keys


@pytest.mark.slow
def test_each_measure_on_tasks_has_a_table(results):
    tables = {table.name: table for table in suite_tables(results)}
    assert {name: (table.rows[0].cells[1:-2], table.rows[2].cells[-1]) for name, table in tables.items()} == {
        "texts": (("6.000", "8.000", "7.000"), "better"),
        "tasks-zero-shot": (("50.0", "60.0", "55.0"), "better"),
        "tasks-bits-per-byte": (("3.000", "2.000", "2.500"), "better"),
    }
    assert "context length: 7 of 100 in SciQ." in tables["tasks-zero-shot"].to_text()
    assert "acc" not in tables["tasks-bits-per-byte"].to_text()


def test_a_measure_that_fails_its_control_has_no_verdict_anywhere(results):
    assert "does not distinguish the baseline from its control, quarter" in said(results, task="piqa")
    rows = [each for each in results.comparisons if (each.setup.task, each.setup.metric.name) == ("piqa", "score")]
    assert {each.verdict for each in rows if each.role != "control"} == {"no verdict"}


def test_a_control_must_be_there_and_be_stated_first(runs):
    claim = on(compared([run for run in runs if run.recipe.name == "whole"]), task="sciq")
    assert claim.verdict == "cannot be judged" and "its control, quarter" in claim.sentences[0]
    assert preregistered_at(Claim(**USUAL), [stated(), stated(finished=9, controls={})]) is None


def losses(root, activation, plus, **keys):
    """Six runs whose losses are about `plus` above 5."""
    return fake_runs.over_seeds(root, {activation: list(5 + plus * GAINS / 2)}, **keys)


def test_a_loss_that_fails_its_control_has_no_verdict(tmp_path):
    runs = losses(tmp_path, "swiglu", -1, name="quarter", layers=1, steps=5)
    for activation, plus in {"swiglu": 0, "gelu": 1, "relu": -1, "silu": -0.001}.items():
        runs += losses(tmp_path, activation, plus, name="whole", layers=1, steps=20)
    assert [each.verdict for each in compared(runs).pretraining] == ["no verdict"] * 4


def test_each_depth_of_a_model_has_its_own_control(tmp_path):
    runs = []
    for layers in (1, 2):
        runs += losses(tmp_path, "swiglu", -layers, name="whole", layers=layers, steps=20)
        runs += losses(tmp_path, "swiglu", 0.5 - layers, name="quarter", layers=layers, steps=5)
    gaps = [each.mean for each in compared(runs).comparisons if each.role == "control" and each.pairs]
    assert gaps == pytest.approx([GAIN / 4] * 2)


def test_a_part_of_a_study_keeps_its_control_and_its_follow_ups(tmp_path, tiny_recipe, corpus_file):
    text = shutil.copy(corpus_file, tmp_path / f"whole{corpus_file.suffix}")  # it has the model's name
    follow_ups = [{"eval": "perplexity", "corpus": str(text)}, {"analyze": "rank"}]
    tiny = {"recipe": str(tiny_recipe("gpt")), "follow_ups": follow_ups}
    graph = planned(written(tmp_path, claims=[], experiments=[each | tiny for each in STUDY["experiments"]]))
    for name in ("silu", "whole"):
        nodes = select(graph, [name]).nodes
        assert {(node.model, len(node.follow_ups)) for node in nodes} == {("whole", 2), ("quarter", 2)}


def test_ranks_get_a_verdict_only_between_matrices_of_one_shape(results):
    rank = {"measure": "rank_up", "direction": "higher"}
    assert [on(results, **rank, against=rival).verdict for rival in (None, "gelu")] == [
        "cannot be judged",
        "supported",
    ]
    assert "shapes of their matrices" in said(results, **rank)


def test_rows_that_are_collected_from_several_folders_give_the_reports_difference(runs, tmp_path):
    for folder in {run.folder.parent for run in runs}:
        collect(folder, tmp_path / "runs.csv", tmp_path / "follow-ups.csv")
    rows = pd.read_csv(tmp_path / "follow-ups.csv").query("model == 'whole'").dropna(subset="loss")
    silu, swiglu = (results_of(rows[rows["activation"] == name], "loss") for name in ("silu", "swiglu"))
    difference = comparison_on_tasks(silu, swiglu, ["news", "plays"])
    assert (difference.mean, difference.pairs) == (pytest.approx(-GAIN / 5), 6)


def test_data_names_the_folder_of_the_texts(tmp_path):
    study = load_study(written(tmp_path), Changes(data={"perplexity": "there"})).study
    assert [each.follow_ups[0].files for each in study.experiments] == [["there/news.txt"]] * 2
    assert {text_name(text) for text in ("there/news.txt", "news/", "a/news/**/*.txt")} == {"news"}


@pytest.mark.slow
def test_what_the_study_cannot_judge_is_refused(tmp_path):
    def claiming(follow_ups=FOLLOW_UPS, **keys):
        whole = experiment("whole", 20, ["swiglu", "gelu", "silu"], follow_ups)
        return {"claims": [USUAL | keys], "experiments": [whole, STUDY["experiments"][1]]}

    namesakes = [{"eval": "perplexity", "corpus": f"{folder}/valid.txt"} for folder in "ab"]
    for changes, message in (
        (claiming(measure="rank"), "rank_up"),
        (claiming(measure="rank_up"), "has no default direction"),
        (claiming(measure="rank_up", direction="higher", task="sciq"), "has no tasks"),
        (claiming([], measure="similarity", direction="lower"), "add {analyze: similarity}"),
        (claiming(measure="bits_per_byte"), "needs a task"),
        (claiming(measure="loss", task="new"), "did you mean 'news'?"),
        (claiming(task="texts"), "it needs measure: loss"),
        (claiming(namesakes, measure="loss", task="texts"), "the same file name"),
        ({"controls": {"whole": "quater"}}, "did you mean 'quarter'?"),
        ({"controls": {"whole": "whole"}}, "its own control"),
    ):
        assert message in refusal(load_study, written(tmp_path, **changes))
