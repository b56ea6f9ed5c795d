"""actbench's decoders inside lm-evaluation-harness: on the same items both have the same scores."""

import pytest
import request_files as files
from model_sections import LLAMA, act, gpt_section, randomized, with_weights_of

from actbench.data.requests import load_blimp, load_requests
from actbench.data.tokenizer import END_OF_TEXT
from actbench.errors import BadInput
from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.load import load
from actbench.evaluation.scoring import Scorer
from actbench.evaluation.zero_shot import find_tasks, plan_zero_shot, results
from actbench.nn.gpt import Gpt
from actbench.store import list_runs

pytest.importorskip("lm_eval", reason="lm-evaluation-harness is not installed: pip install lm-eval")

CHOICE = {
    "output_type": "multiple_choice",
    "doc_to_text": "{{query}}",
    "doc_to_choice": "{{choices}}",
    "doc_to_target": "{{gold}}",
    "metric_list": [{"metric": "acc"}, {"metric": "acc_norm"}, {"metric": "acc_bytes"}],
}
LAST_WORD = {
    "output_type": "loglikelihood",
    "doc_to_text": "{{query}}",
    "doc_to_target": "{{' ' + word}}",
    "metric_list": [{"metric": "perplexity"}, {"metric": "acc"}],
}
PAIR = {"doc_to_text": "", "doc_to_choice": "{{[good, bad]}}", "doc_to_target": 0, "target_delimiter": ""}
KINDS = {"pick": CHOICE, "lambada": LAST_WORD, "blimp": {**CHOICE, **PAIR, "metric_list": [{"metric": "acc"}]}}


@pytest.fixture(autouse=True)
def in_one_process(monkeypatch):
    """Keeps the harness from forking processes to resample: beside torch's threads, a fork may wait for ever."""
    monkeypatch.setenv("DISABLE_MULTIPROC", "1")


def docs_of(task):
    """The same items as the harness' tasks above read them."""
    if task.kind == "pairs":
        return [{"good": item.requests[0].continuation, "bad": item.requests[1].continuation} for item in task.items]
    return [
        {
            "query": item.requests[0].context,
            "choices": [request.continuation[1:] for request in item.requests],
            "word": item.requests[0].continuation[1:],
            "gold": item.gold,
        }
        for item in task.items
    ]


def compared(folder, name, scorer, model, *, too_long=True):
    """Asserts that the harness has our scores with its `model`, and returns the task as it loaded it."""
    from lm_eval.evaluator import evaluate as evaluate_in_harness
    from lm_eval.tasks import TaskManager

    data = files.choices(files.last_words(files.pairs(folder / "eval")), too_long=too_long)
    task = load_blimp(data, None) if name == "blimp" else load_requests(name, data, None)
    file = files.lines(folder / f"{name}.jsonl", docs_of(task))
    source = {"data_files": {"test": str(file)}, "cache_dir": str(folder / "cache")}
    config = {"task": "local", "dataset_path": "json", "dataset_kwargs": source, "test_split": "test", **KINDS[name]}
    loaded = TaskManager(include_defaults=False).load([config])
    output = evaluate_in_harness(model, loaded, bootstrap_iters=10)
    samples = sorted(output["samples"]["local"], key=lambda sample: sample["doc_id"])
    expected = [response[0] for sample in samples for response in sample["resps"]]
    scores = scorer.score([scorer.encode(r.context, r.continuation) for item in task.items for r in item.requests])
    assert [nats for nats, _ in scores] == pytest.approx([nats for nats, _ in expected], rel=1e-4)
    assert [greedy for _, greedy in scores] == [bool(greedy) for _, greedy in expected]
    remaining = iter(scores)
    summary = results(task, [[next(remaining) for _ in item.requests] for item in task.items])
    values = output["results"]["local"]
    for metric, value in summary["scores"].items():  # the harness averages BLiMP over items; paradigms have as many
        assert values[f"{metric},none"] == pytest.approx(value)
        if name != "blimp":
            assert values[f"{metric}_stderr,none"] == pytest.approx(summary["standard_errors"][metric], rel=1e-9)
    if name == "lambada":
        assert values["perplexity,none"] == pytest.approx(summary["perplexity"], rel=1e-4)
    return loaded


@pytest.mark.parametrize("name", KINDS)
def test_the_harness_has_our_scores_of_every_item(decoder, tmp_path, name, capfd):
    from actbench.evaluation.harness import ActbenchLM, run_loaded

    scorer = Scorer(decoder, load(decoder), 5)
    loaded = compared(tmp_path, name, scorer, ActbenchLM(scorer=scorer))
    capfd.readouterr()
    summary, about, facts = run_loaded("local", loaded, scorer, 4)
    assert summary["items"] == 4 and facts["subset"] is True and about["headline"] == "acc"
    assert summary["headline"] == {"metric": "acc", "value": summary["scores"]["acc"]}
    assert "perplexity" not in summary["scores"] and ("perplexity" in summary) is (name == "lambada"), "no share"
    assert capfd.readouterr().out == "", "the harness prints nothing into --json's output"


@pytest.mark.parametrize("name", KINDS)
def test_the_harness_own_model_of_the_same_weights_has_the_same_scores(decoder, tmp_path, name):
    """Nothing of actbench's scoring has a part in the other side: encoding, cutting and batching are the harness'."""
    from lm_eval.models.huggingface import HFLM
    from transformers import LlamaConfig, LlamaForCausalLM, PreTrainedTokenizerFast

    vocabulary = load(decoder).head.decoder.out_features
    config = LlamaConfig(
        vocab_size=vocabulary, hidden_size=32, num_hidden_layers=2, num_attention_heads=4, intermediate_size=64,
        max_position_embeddings=32, rms_norm_eps=1e-5, tie_word_embeddings=False,
    )  # fmt: skip
    llama = randomized(LlamaForCausalLM(config))
    section = gpt_section(tie_embeddings=False, ffn_width="fixed", activation=act("swiglu"))
    scorer = Scorer(decoder, with_weights_of(llama, Gpt(section, vocabulary, 32), LLAMA), 5)
    tokenizer = PreTrainedTokenizerFast(tokenizer_object=scorer.tokenizer, eos_token=END_OF_TEXT)
    model = HFLM(llama, tokenizer=tokenizer, max_length=scorer.length, batch_size=4, device="cpu")
    compared(tmp_path, name, scorer, model, too_long=False)


def test_whole_texts_and_generation(decoder):
    from lm_eval.api.instance import Instance

    from actbench.evaluation.harness import ActbenchLM

    assert ActbenchLM(run=decoder.folder, batch_size="auto:4").scorer.batch_size == 32
    lm = ActbenchLM(run=decoder.folder, batch_size=3)
    texts = ["The old river.", files.LONG]
    rolled = lm.loglikelihood_rolling([Instance("loglikelihood_rolling", {}, (text,), 0) for text in texts])
    assert rolled == pytest.approx([nats for nats, _ in lm.scorer.score([lm.scorer.encode("", t) for t in texts])])
    request = Instance("generate_until", {}, ("The old river", {"until": [" "], "max_gen_toks": 6}), 0)
    assert lm.generate_until([request]) == [lm.scorer.generate("The old river", [" "], 6)]
    with pytest.raises(BadInput, match="only greedy"):
        lm.generate_until([Instance("generate_until", {}, ("a", {"do_sample": True, "temperature": 1.0}), 0)])


def test_a_task_without_request_files_is_the_harness_own(decoder, tmp_path, monkeypatch):
    import yaml
    from lm_eval.tasks import TaskManager

    from actbench.evaluation import harness

    file = files.lines(tmp_path / "near.jsonl", docs_of(load_requests("pick", files.choices(tmp_path), None)))
    source = {"data_files": {"test": str(file)}, "cache_dir": str(tmp_path)}
    near = {**CHOICE, "test_split": "test", "dataset_path": "json", "dataset_kwargs": source}
    far = {**near, "dataset_kwargs": {**source, "data_files": {"test": str(tmp_path / "absent.jsonl")}}}
    tasks = [{"task": name, **(near if name[:4] == "near" else far)} for name in ("near_by", "nearer", "far", "sciq")]
    (tmp_path / "tasks").mkdir()
    for number, task in enumerate([*tasks, {"group": "both", "task": ["near_by", "nearer"]}]):
        (tmp_path / "tasks" / f"{number}.yaml").write_text(yaml.safe_dump(task))
    known = TaskManager(include_defaults=False, include_path=tmp_path / "tasks")
    monkeypatch.setattr(harness, "manager", lambda: known)
    for name, hint in (("near_bye", "did you mean 'near_by'"), ("quite_another", "lm_eval ls tasks")):
        with pytest.raises(BadInput, match=hint):
            find_tasks([name], None, None)
    tasks = find_tasks(["far", "near_by"], tmp_path / "tasks", 3)
    runs = evaluate(plan_zero_shot(decoder, tasks, tmp_path / "r"), print)
    run = next(runs)
    assert run.summary["task"] == "near_by", "a failed task stops no other"
    with pytest.raises(BadInput, match=r"far: the task's data set cannot be had.*needs a network"):
        next(runs)
    assert run.summary["items"] == 3 and run.info["data"]["subset"] is True and run.info["data"]["of"] == 12
    for name, expected in (
        ("both", r"a set of 2 tasks.*near_by,nearer"),
        ("sciq", r"data set.*--data DIR reads files"),
    ):
        with pytest.raises(BadInput, match=f"{name}: .*{expected}"):
            list(evaluate(plan_zero_shot(decoder, find_tasks([name], None, None), tmp_path / "r"), print))
    assert [stored.id for stored in list_runs(tmp_path / "r")] == [run.id]
