"""Zero-shot evaluation: log-likelihoods, their metrics, and the runs that commands and studies make of them."""

import json
import math
import re
from dataclasses import replace

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from actbench.analysis.results import compare_runs
from actbench.cli import evaluate as command
from actbench.data.tasks import requests
from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.generation import complete
from actbench.evaluation.load import load
from actbench.evaluation.zero_shot.accuracy import find_tasks, plan_zero_shot
from actbench.evaluation.zero_shot.metrics import gives_one_answer, summarize
from actbench.evaluation.zero_shot.scoring import Request, Scorer, windows_of
from actbench.report.caveats import caveats
from actbench.report.quantities import marked_task
from support import fake_runs
from support import request_files as files
from support.faults import refusal
from support.rows import judged
from support.studies import carry_out, experiment, planned


@pytest.fixture
def data(tmp_path):
    """A folder with a task of each kind."""
    return files.choices(files.last_words(files.pairs(tmp_path / "eval")))


@pytest.fixture
def scorer(decoder):
    return Scorer(decoder, load(decoder), 5)


def test_a_study_scores_its_decoders_and_the_command_finds_the_runs(study_file, tiny_recipe, data, tmp_path, capsys):
    tiny_recipe("gpt", budget={"steps": 2})
    follow_up = {"eval": "zero-shot", "tasks": ["pick", "lambada", "blimp"], "data": str(data)}
    path = study_file(experiments=[experiment("gpt.yaml", ["gelu", "relu"], follow_ups=[follow_up])])
    report = carry_out(path).report.with_name("report.md").read_text()
    assert "BLiMP (subset)" in report and "2 of 67 paradigms" in report
    parent = planned(path).nodes[0].run
    capsys.readouterr()
    command.zero_shot([parent.id], "pick,lambada,blimp", data, runs=tmp_path / "runs", as_json=True)
    output, messages = capsys.readouterr()
    pick, lambada, blimp = json.loads(output)["results"]
    (over_tasks,) = json.loads(output)["over_tasks"]
    mean = sum(result["headline"]["value"] for result in (pick, lambada, blimp)) / 3
    assert (over_tasks["mean"], over_tasks["subsets"]) == (pytest.approx(mean), ["lambada", "blimp"])
    assert r"| BLiMP\* | LAMBADA\* | pick | mean |" in report and f"| {100 * mean:.1f} |" in report
    command.zero_shot([parent.id], "pick,lambada,blimp", data, runs=tmp_path / "runs")
    assert re.search(f"mean of 3 .* {mean:.2%}", capsys.readouterr().out)
    assert messages == "", "nothing is measured again"
    assert pick["headline"] == {"metric": "acc_norm", "value": pick["scores"]["acc_norm"]}
    assert (pick["cut_contexts"], pick["split_continuations"], pick["subset"], lambada["subset"]) == (2, 1, False, True)
    assert set(blimp["paradigms"]) == set(files.PARADIGMS)
    command.zero_shot([parent.id], "pick", data, limit=4, runs=tmp_path / "runs")
    assert "pick (subset)" in capsys.readouterr().out


def test_the_table_has_the_bits_and_counts_cut_items_not_requests(decoder, tmp_path, capsys):
    contexts = [files.LONG, "the river", f"a {files.LONG}"]
    rows = [files.row(n // 4, n % 4, contexts[n // 4], f" {files.WORDS[n]}", gold=1) for n in range(12)]
    files.lines(tmp_path / "mine" / "requests.jsonl", rows)
    command.zero_shot([str(decoder.folder)], "mine", tmp_path, runs=tmp_path / "runs")
    output = capsys.readouterr().out
    (plan,) = plan_zero_shot(decoder, find_tasks(["mine"], tmp_path, None), tmp_path / "runs")
    bits, error = plan.run.summary["bits_per_byte"], plan.run.summary["bits_per_byte_error"]
    assert "items  cut\n" in output and "truncated from the left" in output
    assert re.search(f"bits_per_byte +{bits:.4f} +{error:.4f} +3 +2\n", output)


def test_a_stored_result_without_bits_serves_studies_until_the_command_scores_again(decoder, data, tmp_path, capsys):
    def as_in_a_study():
        return plan_zero_shot(decoder, find_tasks(["pick"], data, None), tmp_path / "runs")[0]

    def as_released(model):
        result = as_in_a_study().measure(model)
        del result.summary["bits_per_byte"], result.summary["bits_per_byte_error"], result.summary["cut_items"]
        return result

    (stored,) = evaluate([replace(as_in_a_study(), measure=as_released)])
    assert as_in_a_study().run == stored
    command.zero_shot([str(decoder.folder)], "pick", data, runs=tmp_path / "runs", as_json=True)
    (result,) = json.loads(capsys.readouterr().out)["results"]
    assert result["bits_per_byte"] > 0 and result["scores"] == stored.summary["scores"]
    assert as_in_a_study().run.id == result["evaluation"] != stored.id


def test_bits_per_byte_are_a_mean_over_the_right_answers_without_their_leading_space():
    answers = (requests.Request("Q", " né"), requests.Request("Q", " river"), requests.Request("Q", " "))
    scores = [(math.log(2**-12), False), (math.log(2**-10), False), (-0.1, False)]

    def summary_of(*golds):
        items = tuple(requests.Item("0", answers, gold) for gold in golds)
        return summarize(requests.RequestTask("t", "choice", items, "acc", {}), [scores] * len(golds))

    summary = summary_of(0, 1)
    assert (summary["bits_per_byte"], summary["bits_per_byte_error"]) == pytest.approx(((12 / 3 + 10 / 5) / 2, 1))
    assert summary["scores"] == {"acc": 0, "acc_norm": 0.5, "acc_bytes": 0.5}
    assert "bits_per_byte" not in summary_of(0, 2), "an empty answer has no bytes"


def test_tasks_and_models_that_cannot_be_scored_are_refused(encoder, data, monkeypatch):
    monkeypatch.setattr("actbench.evaluation.zero_shot.accuracy.find_spec", lambda name: None)
    assert "is a BERT, and this needs a GPT" in refusal(plan_zero_shot, encoder, [], data)
    absent, misspelt, path = refusal(find_tasks, ["piqa", "lambda", "../eval/pick"], data, None).splitlines()
    assert "no folder piqa" in absent and "did you mean 'lambada'?" in misspelt and "not a task's name" in path
    assert "give --data DIR" in refusal(find_tasks, ["lambada"], None, None)
    assert "no such folder" in refusal(find_tasks, ["lambada"], data / "nowhere", None)


def test_a_task_of_unknown_size_is_scored_anew(decoder, tmp_path):
    tasks = [requests.RequestTask("t", "choice", (), "acc", {"items_sha256": "3", "of": of}) for of in (5, None)]
    assert len({plan.folder for plan in plan_zero_shot(decoder, tasks, tmp_path)}) == 2


def scored(parent, task, score):
    """A made-up zero-shot evaluation of a fake run."""
    data = {"hash": task, "subset": True, "items": 10, "of": 20}
    about = {"kind": "evaluate", "measure": "zero-shot", "task": {"name": task, "stand_in": False}, "data": data}
    scores = {"scores": {"acc": score}, "standard_errors": {"acc": 0.1}, "headline": {"metric": "acc", "value": score}}
    return fake_runs.follow_up(parent.folder.with_name(f"{parent.id}-{task}"), parent, about, {**scores, "items": 10})


def test_scores_are_paired_by_seed_and_kept_apart_from_fine_tuning(tmp_path):
    runs = []
    for parent in fake_runs.pairs(tmp_path):
        gain = 0.02 + 0.001 * (parent.seed % 2) if parent.activation == "raf" else 0
        runs += [parent, scored(parent, "piqa", 0.5 + parent.seed / 100 + gain)]
    family = compare_runs([*runs, fake_runs.finetune(tmp_path, runs[0], "piqa")], "gelu")
    (raf,) = (each for each in family.comparisons if each.setup.kind == "zero-shot")
    assert (raf.mean, raf.pairs) == (pytest.approx(2.05), 6)
    assert judged(runs, task="piqa").verdict == "supported"
    more = [scored(run, "sciq", 0.3) for run in runs if run.kind == "pretrain"]
    (judgement,) = judged(runs + more, task="zero-shot").judgements
    assert (judgement.verdict, judgement.comparison.mean) == ("supported", pytest.approx(2.05 / 2))
    assert "piqa (10 of 20)" in " ".join(caveats(compare_runs(runs, "gelu")))


def test_greedy_means_the_likeliest_token_every_time_and_generation_agrees(scorer):
    context, generated = scorer.tokens("The old river"), []
    for _ in range(40):  # beyond the model's context length
        generated.append(int(scorer.model.logits(torch.tensor([(context + generated)[-32:]]))[0, -1].argmax()))
    a, b, c = generated[:3]
    scores = scorer.score([Request(context, tokens) for tokens in ([a, b, c], [a, b, c + 1], [a + 1, b, c])])
    assert [greedy for _, greedy in scores] == [True, False, False]
    text = scorer.tokenizer.decode(generated)
    assert complete(scorer, "The old river", [], 40) == text
    assert complete(scorer, "The old river", [text[6:9]], 40) == text[: text.index(text[6:9])]


def test_equal_inputs_share_a_row_and_keep_their_own_scores(scorer):
    shapes, equal = [], [Request([5, 6, 7], [8]), Request([5, 6, 7], [9]), Request([5, 6], [7, 8])]
    scorer.model.tokens.register_forward_hook(lambda _, inputs, output: shapes.append(inputs[0].shape))
    together = [nats for nats, _ in scorer.score(equal)]
    assert shapes == [(1, 3)] and together == pytest.approx([scorer.score([one])[0][0] for one in equal], rel=1e-5)


def test_a_tokenizer_without_end_of_text_needs_a_context(decoder, monkeypatch):
    monkeypatch.setattr("actbench.data.tokens.tokenizer.ENDS_OF_TEXT", ("[END]",))
    assert "no token that ends a text" in refusal(Scorer(decoder, load(decoder), 5).encode, "", "the")


def test_spaces_at_the_end_of_a_context_belong_to_the_continuation(scorer):
    assert scorer.encode("the river  ", "stone") == scorer.encode("the river", "  stone")
    assert scorer.encode("  ", "the") == Request([scorer.end_of_text], scorer.tokens("  the"))
    assert "no token of ''" in refusal(scorer.encode, "the river", "")


@given(st.integers(1, 30), st.integers(1, 30), st.integers(1, 12))
def test_windows_score_every_token_once_with_all_the_context_that_fits(context, continuation, length):
    request = Request(list(range(context)), list(range(100, 100 + continuation)))
    windows, text = list(windows_of(request, length)), [*request.context, *request.continuation]
    assert [token for _, targets in windows for token in targets] == request.continuation
    assert request.is_truncated(length) == (list(windows[-1][0]) != text[:-1])
    for inputs, targets in windows:
        end = text.index(targets[-1])
        assert list(inputs) == text[max(0, end - length) : end] and len(targets) <= len(inputs)


def test_pairs_are_averaged_over_paradigms():
    pair = (requests.Request("", "good"), requests.Request("", "bad"))
    items = tuple(requests.Item("0", pair, 0, group) for group in ["one"] * 4 + ["two"] * 2)
    right, wrong = [(-1, False), (-2, False)], [(-2, False), (-1, False)]
    summary = summarize(requests.RequestTask("t", "pairs", items, "acc", {}), [right] * 3 + [wrong] * 2 + [right])
    assert summary["scores"] == {"acc": pytest.approx((0.75 + 0.5) / 2)}
    assert summary["paradigms"]["one"] == {"acc": 0.75, "standard_error": pytest.approx(0.25), "items": 4}
    assert summary["standard_errors"]["acc"] == pytest.approx(math.hypot(0.25, 0.5) / 2)


def test_an_answer_is_constant_by_its_text_and_only_if_the_right_one_varies():
    yes, no = requests.Request("Is it?", " yes"), requests.Request("Is it?", " no")
    first, second = [(-1, False), (-2, False)], [(-2, False), (-1, False)]

    def task(*items):
        return requests.RequestTask("t", "choice", items, "acc", {})

    varied = task(requests.Item("0", (yes, no), 0), requests.Item("1", (no, yes), 0))
    assert gives_one_answer(varied, [first, second]) and not gives_one_answer(varied, [first, first])
    assert not gives_one_answer(task(*[requests.Item("0", (yes, no), 0)] * 2), [first, first])


def test_scores_of_different_metrics_are_no_pair_and_few_shot_ones_are_marked(tmp_path):
    runs = [scored(parent, "piqa", 0.5) for parent in fake_runs.pairs(tmp_path, seeds=1)]
    runs[0].info["task"]["headline"], runs[1].info["task"]["headline"] = "acc", "acc_norm"
    runs[0].info["data"]["shots"] = 5
    assert not compare_runs(runs, "gelu").comparisons
    assert set(map(marked_task, runs)) == {"piqa (subset, 5-shot)", "piqa (subset)"}
