"""An evaluation says what of its text the model's tokenizer never lets it see."""

import pytest

from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.perplexity import plan_perplexity
from actbench.evaluation.zero_shot.accuracy import find_tasks, plan_zero_shot
from actbench.messages import copying_warnings
from support import request_files
from support.pretraining import train
from support.tiny import write_recipe


@pytest.fixture(scope="module")
def uncased(tmp_path_factory, corpus_file):
    """A decoder with a BERT's tokenizer, which has seen no digit."""
    folder = tmp_path_factory.mktemp("uncased")
    return train(write_recipe(folder, corpus_file, "gpt", tokenizer={"kind": "wordpiece"}, budget={"steps": 1}))


def warnings_of(plans):
    warnings = []
    with copying_warnings(warnings.append):
        list(evaluate(plans))
    return " ".join(warnings)


def test_bits_per_byte_without_case_and_spaces_get_a_warning_also_when_reused(uncased, decoder, tmp_path):
    for _ in range(2):
        assert "drops case and white space" in warnings_of([plan_perplexity(uncased, None, tmp_path)])
    assert plan_perplexity(uncased, None, tmp_path).run.summary["tokenizer_drops"] == ["case", "white space"]
    assert "drops" not in warnings_of([plan_perplexity(decoder, None, tmp_path)])


def test_zero_shot_names_the_unknown_tokens_and_what_is_dropped(uncased, decoder, tmp_path):
    requests = [{"context": "the river", "continuation": f" {number}"} for number in range(4)]
    rows = [{"doc_id": 0, "idx": i, "label": 0, "request": request} for i, request in enumerate(requests)]
    request_files.lines(tmp_path / "counting" / "requests.jsonl", rows)
    tasks = find_tasks(["counting"], tmp_path, None)
    warnings = warnings_of(plan_zero_shot(uncased, tasks, tmp_path / "runs"))
    assert "are unknown to the tokenizer" in warnings and "drops case and white space" in warnings
    assert "tokenizer" not in warnings_of(plan_zero_shot(decoder, tasks, tmp_path / "runs"))
