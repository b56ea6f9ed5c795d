"""Zero-shot scores are those of lm-evaluation-harness, and its tasks can be scored with actbench's decoders."""

import json
import math

import pytest

from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.generation import complete
from actbench.evaluation.load import load
from actbench.evaluation.zero_shot.accuracy import HarnessTask, find_tasks, plan_zero_shot
from actbench.evaluation.zero_shot.scoring import Scorer
from actbench.training.hf.export_model import export_model
from support import request_files as files
from support.faults import refusal

pytest.importorskip("lm_eval", reason="lm-evaluation-harness is not installed: pip install lm-eval")

CHOICE = {
    "output_type": "multiple_choice",
    "doc_to_text": "{{query}}",
    "doc_to_choice": "{{choices}}",
    "doc_to_target": "{{gold}}",
    "target_delimiter": " ",
    "metric_list": [{"metric": "acc"}, {"metric": "acc_norm"}, {"metric": "acc_bytes"}],
}
LAST_WORD = {
    "output_type": "loglikelihood",
    "doc_to_text": "{{query}}",
    "doc_to_target": "{{' ' + choices[0]}}",
    "metric_list": [{"metric": "perplexity"}, {"metric": "acc"}],
}
SHUFFLING = """
import random
from datasets import Dataset

def shuffled(docs):
    return Dataset.from_list([{**doc, "query": " ".join(random.sample(doc["query"].split(), 3))} for doc in docs])
"""
KINDS = {"pick": CHOICE, "lambada": LAST_WORD, "blimp": {**CHOICE, "doc_to_text": ""}}


@pytest.fixture
def harness(tmp_path, monkeypatch):
    """The module, with these tasks in the harness: those of the request files in `eval`, a group, and a broken one."""
    from lm_eval.tasks import TaskManager

    from actbench.evaluation.zero_shot import harness

    data = files.choices(files.last_words(files.pairs(tmp_path / "eval")), too_long=False)
    for task in find_tasks(list(KINDS), data, None):
        docs = []
        for item in task.items:
            choices = [request.continuation.removeprefix(" ") for request in item.requests]
            docs.append({"query": item.requests[0].context, "choices": choices, "gold": item.gold})
        files.lines(tmp_path / f"{task.name}.jsonl", docs)
    for name, kind in {**KINDS, "sciq": CHOICE}.items():
        source = {"data_files": {"test": str(tmp_path / f"{name}.jsonl")}, "cache_dir": str(tmp_path / "cache")}
        config = {"task": name, "dataset_path": "json", "dataset_kwargs": source, "test_split": "test", **kind}
        if name == "lambada":  # as in the real harness
            config |= {"task": "lambada_openai", "tag": [name]}
        (tmp_path / f"{name}.yaml").write_text(json.dumps(config))
    (tmp_path / "both.yaml").write_text(json.dumps({"group": "both", "task": ["pick", "blimp"]}))
    monkeypatch.setattr(harness, "manager", lambda: TaskManager(include_defaults=False, include_path=tmp_path))
    monkeypatch.setenv("DISABLE_MULTIPROC", "1")  # beside torch's threads, a fork may wait for ever
    return harness


@pytest.mark.slow
@pytest.mark.parametrize("name", KINDS)
def test_the_harness_has_the_same_scores_with_the_exported_model_and_with_ours(harness, decoder, tmp_path, name, capfd):
    """With the exported model, encoding, truncation and batching are the harness' own."""
    from lm_eval.models.huggingface import HFLM

    tasks = [*find_tasks([name], tmp_path / "eval", None), HarnessTask(name, None)]
    from_files, from_harness = evaluate(plan_zero_shot(decoder, tasks, tmp_path / "runs", 5))
    assert capfd.readouterr().out == "", "the harness prints nothing into --json's output"
    for key in ("bits_per_byte", "bits_per_byte_error", "cut_items"):
        assert from_harness.summary[key] == pytest.approx(from_files.summary[key])
    export_model(decoder, tmp_path / "model")
    model = HFLM(str(tmp_path / "model"), batch_size=4, device="cpu")
    output = harness.evaluate(model, harness.manager().load([name]), bootstrap_iters=10)
    ((task, samples),) = output["samples"].items()
    samples, values = sorted(samples, key=lambda sample: sample["doc_id"]), output["results"][task]
    for line, sample in zip(from_files.file("items.jsonl").read_text().splitlines(), samples, strict=True):
        assert json.loads(line)["log_likelihoods"] == pytest.approx(
            [nats for ((nats, _),) in sample["resps"]], rel=1e-4
        )
    for summary in (from_files.summary, from_harness.summary):
        assert summary.get("perplexity", 0) == pytest.approx(values.get("perplexity,none", 0), rel=1e-4)
        for metric in from_files.summary["scores"]:
            assert summary["scores"][metric] == pytest.approx(values[f"{metric},none"])
            if name != "blimp":  # whose paradigms the harness does not know
                assert summary["standard_errors"][metric] == pytest.approx(values[f"{metric}_stderr,none"])


@pytest.fixture
def summary_of(harness, decoder, tmp_path):
    """Scores the items of `pick` as a task of the harness with another name and other settings."""

    def score(name, **settings):
        config = json.loads((tmp_path / "pick.yaml").read_text()) | {"task": name, **settings}
        (tmp_path / f"{name}.yaml").write_text(json.dumps(config))
        (run,) = evaluate(plan_zero_shot(decoder, [HarnessTask(name, None)], tmp_path / "runs"))
        return run.summary

    return score


def test_the_main_metric_is_polycoms(summary_of):
    for name, metric in {"hellaswag": "acc_norm", "arc_challenge": "acc_norm", "sciq": "acc", "mine": "acc"}.items():
        summary = summary_of(name)
        assert summary["headline"] == {"metric": metric, "value": summary["scores"][metric]}


def test_a_group_gets_the_main_metric_that_the_harness_does_not_average(harness, summary_of, decoder, tmp_path):
    subject = summary_of("subject")
    group = {"group": "mmlu_continuation", "task": ["subject"], "aggregate_metric_list": [{"metric": "acc"}]}
    (tmp_path / "group.yaml").write_text(json.dumps(group))
    (plan,) = plan_zero_shot(decoder, [HarnessTask("mmlu_continuation", None)], tmp_path / "runs")
    assert plan.identity["headline"] == "acc_norm", "a stored run that counts with acc is not reused"
    (run,) = evaluate([plan])
    assert subject["scores"]["acc_norm"] != subject["scores"]["acc"]
    assert run.summary["headline"] == {"metric": "acc_norm", "value": pytest.approx(subject["scores"]["acc_norm"])}
    assert run.summary["standard_errors"]["acc_norm"] == pytest.approx(subject["standard_errors"]["acc_norm"])


def test_the_bits_are_of_the_right_answer_however_a_task_names_it(summary_of, decoder, tmp_path):
    files.lines(tmp_path / "pick.jsonl", [{"query": "old", "choices": ["a", "stone"], "gold": 1, "golds": [0, 1]}] * 2)
    scorer = Scorer(decoder, load(decoder), 2)
    (stone, _), (old, _) = scorer.score([scorer.encode("old", " stone"), scorer.encode("stone", " old")])
    metrics = [{"metric": "acc"}, {"metric": "acc_mutual_info"}]
    by_text = summary_of("by_text", doc_to_target="{{choices[gold]}}", metric_list=metrics)
    assert by_text["bits_per_byte"] == pytest.approx(-stone / math.log(2) / 5, rel=1e-5)
    by_context = summary_of("winogrande", doc_to_text="gold", doc_to_target="query")
    assert by_context["bits_per_byte"] == pytest.approx(-old / math.log(2) / 3, rel=1e-5)
    assert "bits_per_byte" not in summary_of("several", doc_to_target="golds")


def test_a_task_that_generates_has_no_bits_and_counts_a_cut_item_once(summary_of):
    summary = summary_of(
        "written",
        output_type="generate_until",
        generation_kwargs={"until": ["."], "max_gen_toks": 1},
        metric_list=[{"metric": "exact_match"}],
        filter_list=[{"name": name, "filter": [{"function": "take_first"}]} for name in ("strict", "lenient")],
    )
    assert "bits_per_byte" not in summary and (summary["items"], summary["cut_items"]) == (12, 1)


@pytest.mark.parametrize(("query", "differ"), [("The end.<|endoftext|>The", True), ("The end. The", False)])
def test_items_with_the_end_of_text_token_are_not_those_read_literally(harness, decoder, tmp_path, query, differ):
    files.lines(tmp_path / "pick.jsonl", [{"query": query, "choices": ["river", "stone"], "gold": 0}] * 2)
    scorers = [Scorer(decoder, load(decoder), 2, literal_end) for literal_end in (None, True)]
    token, literal = (harness.score_task(HarnessTask("pick", None), scorer)[1] for scorer in scorers)
    assert (token["items_sha256"] != literal["items_sha256"]) == differ


def test_whole_texts_and_generation(harness, decoder):
    from lm_eval.api.instance import Instance

    model, texts = harness.ActbenchLM(run=decoder.folder, batch_size="auto:4"), ["The old river.", files.LONG]
    expected = [nats for nats, _ in model.scorer.score([model.scorer.encode("", text) for text in texts])]
    rolling = model.loglikelihood_rolling([Instance("loglikelihood_rolling", {}, (text,), 0) for text in texts])
    assert rolling == pytest.approx(expected)
    greedy, sampled = (
        [Instance("generate_until", {}, ("The old", {"until": ["."], "max_gen_toks": 6, **settings}), 0)]
        for settings in ({}, {"do_sample": True, "temperature": 1.0})
    )
    assert model.generate_until(greedy) == [complete(model.scorer, "The old", ["."], 6)]
    assert "only greedy" in refusal(model.generate_until, sampled)


def test_a_task_that_cannot_be_loaded_is_named_and_stops_no_other(harness, decoder, tmp_path):
    assert "did you mean 'pick'" in refusal(find_tasks, ["picks"], None, None)
    assert "lm_eval ls tasks" in refusal(find_tasks, ["quite_another"], None, None)
    runs = evaluate(plan_zero_shot(decoder, find_tasks(["sciq", "both", "pick"], None, 3), tmp_path / "runs"))
    data = next(runs).info["data"]
    assert (data["items"], data["of"], data["subset"]) == (3, 12, True)
    no_data, group = refusal(next, runs).splitlines()
    assert "sciq: the task's data set cannot be loaded" in no_data and "both: a set of 2 tasks" in group


def test_a_task_that_draws_random_numbers_gives_every_model_the_same_items(harness, decoder, tmp_path):
    (tmp_path / "shuffling.py").write_text(SHUFFLING)
    config = (tmp_path / "pick.yaml").read_text().removesuffix("}")
    (tmp_path / "pick.yaml").write_text(config + ', "process_docs": !function shuffling.shuffled}')
    hashes = set()
    for runs in ("first", "second"):
        (run,) = evaluate(plan_zero_shot(decoder, [HarnessTask("pick", None)], tmp_path / runs))
        hashes.add(run.info["data"]["items_sha256"])
    assert len(hashes) == 1
