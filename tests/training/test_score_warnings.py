"""Fine-tuning says what it cuts, and when a score is that of one constant answer."""

import json
from dataclasses import replace

import numpy as np
import pytest

from actbench.analysis.results import compare_runs
from actbench.config import FinetuneSettings, SquadSettings
from actbench.data.tasks.base import Example, Question
from actbench.data.tasks.encoding import Cut
from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.metrics import is_constant_answer
from actbench.evaluation.predict import encode_examples
from actbench.evaluation.task_warnings import report_cuts, warn_of_texts
from actbench.evaluation.transfer import plan_transfer
from actbench.messages import sent_to
from actbench.report.caveats import caveats
from actbench.store import Run
from actbench.training.finetuning.finetune import finetune
from support.commands import command
from support.faults import refusal
from support.pretraining import train
from support.tiny import write_recipe
from support.toy_finetuning import CLASSES, SCORES, finetuned, plans, toy_data


def words(count):
    """A text of so many tokens."""
    return "the " * count


def said(function, *arguments):
    with sent_to((messages := []).append):
        function(*arguments)
    return "\n".join(messages)


def cuts_said(encoder, examples, settings):
    return said(report_cuts, "toy", encoder, settings, {"dev": encode_examples(encoder, settings, examples)})


def test_cut_examples_and_tokens_are_counted_with_the_special_tokens(encoder):
    examples = [Example(words(3), None, 0), Example(words(14), None, 0), Example(words(15), None, 0)]
    examples.append(Example(words(20), words(7), 1))
    cut = encode_examples(encoder, FinetuneSettings(length=16), examples).cut
    assert cut == Cut(length=16, examples=2, of_examples=4, tokens=1 + 14, of_tokens=5 + 16 + 17 + 30, longest=30)


@pytest.mark.parametrize(
    ("n_words", "length", "expected"),
    [
        (
            18,
            16,
            "truncated to 16 tokens, which drops 20.0% of the tokens "
            "(fine-tuning with --set length=20 avoids truncation)",
        ),
        (38, 16, "the longest has 40; fine-tuning with --set length=32 uses the model's full context"),
        (
            38,
            128,
            "truncated to 32 tokens, which drops 20.0% of the tokens (the longest has 40, and the pre-training",
        ),
    ],
)
def test_the_hint_names_a_length_that_the_model_has(encoder, n_words, length, expected):
    assert expected in cuts_said(encoder, [Example(words(n_words), None, 0)], FinetuneSettings(length=length))


def test_a_rare_cut_is_said_without_a_warning_and_no_cut_is_not(encoder):
    short = [Example(words(30), None, 0)] * 99
    assert cuts_said(encoder, short, FinetuneSettings()) == ""
    assert cuts_said(encoder, [*short, Example(words(31), None, 0)], FinetuneSettings()).startswith("toy: 1 of 100")


def test_a_long_question_is_cut_and_a_long_context_is_not(encoder):
    questions = [Question("a", words(2), words(99), ()), Question("b", words(9), words(3), ())]
    message = cuts_said(encoder, questions, SquadSettings(max_query_length=4))
    assert message.startswith("warning: toy: 1 of 2 dev questions are truncated to 4 tokens")


def test_cuts_are_warned_of_once_before_training_and_recorded_in_each_run(encoder, tmp_path):
    data = toy_data()
    train = [replace(example, text_a=words(40)) for example in data.train]
    data = replace(data, train=train, evaluation={"dev": [*data.evaluation["dev"][:15], *train[:5]]})
    with sent_to((messages := []).append):
        runs = list(finetune(plans(encoder, tmp_path, seeds=2, data=data)))
    assert messages[0].startswith("warning: toy: 20 of 20 training and 5 of 20 dev examples are truncated to 32 tokens")
    assert sum("are truncated" in message for message in messages) == 1
    assert [run.summary["truncated"] for run in runs] == [{"train": 1.0, "dev": 0.25}] * 2
    assert any(
        caveat.startswith("On toy, 25% of the scored examples") for caveat in caveats(compare_runs(runs, "gelu"))
    )


def test_a_table_is_read_whole_if_the_model_can_and_is_cut_only_on_request(tmp_path, corpus_file):
    parent = train(write_recipe(tmp_path, corpus_file, batch={"sequences": 2, "length": 160}, budget={"steps": 1}))

    def length(n_words, source="table", **settings):
        data = toy_data()
        data = replace(data, train=[replace(example, text_a=words(n_words)) for example in data.train])
        data.facts["source"] = source
        return plans(parent, tmp_path, data=data, **settings)[0].settings.length

    assert [length(126), length(127), length(127, "files"), length(127, length=128)] == [128, 160, 128, 128]
    assert "60 of 80 rows are longer than the 160 tokens" in refusal(length, 159)
    assert length(159, length=160) == 160

    data = toy_data()
    data.facts.update(source="table", columns={"text": ["text"], "label": "label"})
    tuned = finetuned(parent, tmp_path, data=data, keep_weights=True)
    (tmp_path / "long.csv").write_text(f"text,label\n{words(150)},yes\n")
    (test,) = evaluate([plan_transfer(tuned, "table", tmp_path / "long.csv", tmp_path)])
    assert test.summary["truncated"] == {"test": 0.0}
    (tmp_path / "long.csv").write_text(f"text,label\n{words(170)},yes\n")
    too_long = plan_transfer(tuned, "table", tmp_path / "long.csv", tmp_path)
    assert "1 of 1 rows are longer than the 160 tokens" in refusal(lambda: list(evaluate([too_long])))


@pytest.mark.parametrize(
    ("task", "predictions", "labels", "expected"),
    [
        (CLASSES, [1, 1, 1], [0, 1, 1], True),
        (CLASSES, [0, 0, 0], [0, 1, 1], True),
        (CLASSES, [0, 1, 1], [0, 1, 1], False),
        (CLASSES, [200, 201, 200], [0, 1, 1], False),  # as scores in bf16, these would differ by rounding alone
        (CLASSES, [1, 1, 1], [1, 1, 1], False),
        (SCORES, [2.7, 2.7000003, 2.7], [0.5, 3, 4], True),
        (SCORES, [2.7, 2.71, 2.7], [0.5, 3, 4], False),
    ],
)
def test_an_answer_is_constant_if_the_labels_differ_and_it_does_not(task, predictions, labels, expected):
    assert is_constant_answer(task, np.array(predictions), np.array(labels)) is expected


@pytest.mark.parametrize("task", [CLASSES, SCORES])
def test_a_constant_answer_is_said_and_recorded_by_evaluation_set(encoder, tmp_path, task):
    alike = [Example("the river", None, number % 2) for number in range(6)]
    data = replace(toy_data(task), evaluation={"dev": alike, "one label": alike[::2]})
    run = finetuned(encoder, tmp_path, (messages := []).append, data=data)
    assert run.summary["constant_answer"] == {"dev": True, "one label": False}
    assert messages[-1].endswith("(the same answer to every example)")
    assert [each.is_constant for each in compare_runs([run], "gelu").observations] == [True]


def test_the_command_says_both_beside_the_scores_also_of_finished_runs_and_in_a_transfer(encoder, write):
    rows = [f"{words(40)}{n},{n % 2}" for n in range(20)]  # they differ in what is cut
    file = write("\n".join(["text,label", *rows]), "long.csv")
    arguments = ("--data", file, "--set", "length=32", "--epochs", 1, "--keep-weights", "--json")
    for _ in ("trained", "finished already"):
        done = command("finetune", "table", "--from", encoder.folder, *arguments)
        assert "long: 100% of the scored examples were truncated" in done.stderr
        assert "long: the model gives every example the same answer" in done.stderr
    (result,) = json.loads(done.stdout)["results"]
    done = command("eval", "transfer", result["run"], "--task", "table", "--data", file, "--json")
    assert "20 of 20 test examples are truncated" in done.stderr and "every example the same answer" in done.stderr
    (test,) = json.loads(done.stdout)["results"]
    assert Run(file.parent / "runs" / test["evaluation"]).summary["constant_answer"] == {"test": True}


def test_marks_that_the_tokenizer_removes_from_a_task_are_warned_of(encoder):
    examples = [Example("the river", "the résumé", 0)]
    encoded = encode_examples(encoder, FinetuneSettings(), examples)
    assert "é becomes e" in said(warn_of_texts, "toy", encoder, examples, encoded)
