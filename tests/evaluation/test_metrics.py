"""Scores are those of scikit-learn, scipy and SQuAD's official scripts, and never undefined."""

from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import scipy.stats
import sklearn.metrics
from hypothesis import given, settings
from hypothesis import strategies as st

from actbench.config.finetuning import SquadSettings
from actbench.data.tasks import squad
from actbench.data.tasks.base import Answer, Question, Task
from actbench.data.tasks.encoding import Windows
from actbench.evaluation.metrics import normalize, score, squad_v1, squad_v2
from actbench.evaluation.predict import Span, best_spans, choose_threshold, score_outputs

CLASSES = Task("t", "classification", ("no", "yes"), ("accuracy", "f1", "matthews"))
SCORES = Task("t", "regression", (), ("pearson", "spearman"))


@pytest.mark.filterwarnings("ignore:A single label")
def test_scores_of_classes_are_scikit_learns():
    random = np.random.default_rng(0)
    for size in (1, 2, 3, 5, 20, 60) * 5:
        predictions, labels = random.integers(0, 2, (2, size))
        accuracy, f1, matthews, _ = score(CLASSES, predictions, labels).values()
        assert accuracy == pytest.approx(sklearn.metrics.accuracy_score(labels, predictions))
        assert f1 == pytest.approx(sklearn.metrics.f1_score(labels, predictions, zero_division=0))
        assert matthews == pytest.approx(sklearn.metrics.matthews_corrcoef(labels, predictions))


def test_correlations_are_those_of_the_definitions():
    x, y = np.random.default_rng(1).integers(-9, 9, (2, 60)) / 8
    pearson, spearman = np.corrcoef(x, y)[0, 1], np.corrcoef(scipy.stats.rankdata(x), scipy.stats.rankdata(y))[0, 1]
    assert list(score(SCORES, x, y).values()) == pytest.approx([pearson, spearman, (pearson + spearman) / 2])


@pytest.mark.filterwarnings("error::RuntimeWarning")
def test_predictions_that_are_constant_up_to_rounding_have_no_correlation():
    labels, in_bf16 = np.arange(5.0), np.float32([2.5, 2.5, 2.5, 2.515625, 2.515625])
    for constant in (np.full(5, 0.1), np.float32([3.4706821] * 4 + [3.470683]), in_bf16):
        assert set(score(SCORES, constant, labels).values()) == set(score(SCORES, labels, constant).values()) == {0}
    assert score(SCORES, np.float32([3.47, 3.4701, 3.4702, 3.4703, 3.4704]), labels)["pearson"] > 0.99


def question(id, *golds):
    return Question(id, "?", "a b c d e f g h i j", tuple(Answer(gold, 0) for gold in golds))


def test_texts_are_normalized_as_the_scripts_do():
    texts = {"The  Cat": "cat", "a-b": "ab", "an apple, the theme.": "apple theme", "A": "", "the\u00a0end": "end"}
    texts |= {"d'un «café»": "dun «café»", "_a_ the_": ""}
    assert {text: normalize(text) for text in texts} == texts


@pytest.mark.parametrize(
    ("golds", "text", "v1", "v2"),
    [
        (("Denver Broncos", "Broncos"), "the Broncos!", (1, 1), (1, 1)),
        (("b b b",), "b b", (0, 0.8), (0, 0.8)),
        (("b c d",), "b c e c", (0, 4 / 7), (0, 4 / 7)),
        (("the",), "a", (1, 0), (1, 1)),  # both are empty after normalisation
        (("the", "x"), "", (1, 0), (0, 0)),  # 2.0 drops a gold answer that is empty after normalisation
        ((), "x", (0, 0), (0, 0)),
        ((), "the", (0, 0), (1, 1)),
    ],
)
def test_exact_match_and_f1_are_the_official_ones(golds, text, v1, v2):
    for function, expected in ((squad_v1, v1), (squad_v2, v2)):
        scores = function([question("q", *golds)], {"q": text})
        assert (scores["exact_match"], scores["f1"]) == pytest.approx(expected), function


def test_version_two_separates_questions_with_an_answer_from_those_without():
    questions, answers = [question("1", "x"), question("2", "b c"), question("3")], {"1": "x", "2": "b", "3": "x"}
    overall, answerable = {"exact_match": 1 / 3, "f1": 5 / 9}, {"has_answer_exact_match": 1 / 2, "has_answer_f1": 5 / 6}
    assert squad_v2(questions, answers) == pytest.approx({**overall, **answerable, "no_answer_f1": 0})
    assert "no_answer_f1" not in squad_v2(questions[:2], answers)


def windows(begins, owners):
    """Windows [CLS] q [SEP] context [SEP], which begin at these tokens of the contexts of these questions."""
    questions = [question(str(i)) for i in range(max(owners) + 1)]
    characters = [np.array([[2 * i, 2 * i + 1] for i in range(10)])] * len(questions)
    return SimpleNamespace(
        questions=questions, owners=owners, texts=[3] * len(owners), begins=begins, characters=characters
    )


def logits(start, end, null=0.0):
    """A window's logits. They are highest at the question, which is never the answer."""
    return np.array([[null / 2] * 2, [99, 99], [99, 99], *zip(start, end, strict=True), [99, 99]], np.float32)


def test_the_best_pair_in_order_and_within_the_limits_is_the_answer():
    def best(start, end, n_best=20, longest=30):
        return best_spans(windows([0], [0]), [logits(start, end)], n_best, longest)[0].text

    assert best([-9, 1, 5, 2], [9, 0, 1, 3]) == "c d", "not c to a, which would run backwards"
    assert best([5, 0, 0, 1], [0, 0, 0, 5]) == "a b c d" and best([5, 0, 0, 1], [0, 0, 0, 5], longest=3) == "d"
    assert best([1, 5, 4, 0], [7, 0, 0, 6], n_best=2) == "b c d"
    assert best([0, 0, 0, 9], [9, 0, 0, 0], n_best=1) == best([], []) == ""


@pytest.mark.parametrize(("threshold", "answer"), [(1.9, ""), (2.1, "a")])
def test_a_model_abstains_if_its_null_score_exceeds_the_best_span_by_the_threshold(threshold, answer):
    examples = Mock(Windows, **vars(windows([0], [0])))
    outputs = [logits([3, 0, 0], [3, 0, 0], null=8)]
    scored = score_outputs(squad.TASKS["squad_v2"], SquadSettings(), examples, outputs, threshold)
    assert scored.answers == {"0": answer}


def test_a_question_takes_the_best_span_and_the_lowest_null_score_of_its_windows():
    outputs = [logits([3, 0, 0], [3, 0, 0], null=4), logits([0, 5, 0], [0, 4, 0], null=-1), logits([1], [1], null=8)]
    assert best_spans(windows([0, 2, 9], [0, 0, 0]), outputs, 20, 30) == [Span("d", -1 - 9)]
    assert [span.text for span in best_spans(windows([0, 2, 9], [0, 1, 1]), outputs, 20, 30)] == ["a", "d"]


@settings(max_examples=50, deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from(["x", "b c", ""]), st.integers(-3, 3), st.booleans()), min_size=1, max_size=8)
)
def test_the_chosen_threshold_reaches_the_highest_f1(cases):
    questions = [question(str(i), *(["b"] if answerable else [])) for i, (_, _, answerable) in enumerate(cases)]
    spans = [Span(text, float(margin) if text else np.inf) for text, margin, _ in cases]

    def f1(threshold):
        pairs = zip(questions, spans, strict=True)
        return squad_v2(questions, {q.id: "" if s.null_margin > threshold else s.text for q, s in pairs})["f1"]

    assert f1(choose_threshold(questions, spans)) == pytest.approx(max(f1(x) for x in np.arange(-5, 5, 0.5)))


def test_macro_f1_weighs_every_class_that_occurs_alike():
    task = Task("own", "classification", ("a", "b", "c", "absent"), ("macro_f1",))
    predictions, labels = np.array([0, 0, 0, 0, 1]), np.array([0.0, 0, 0, 2, 1])
    assert score(task, predictions, labels)["macro_f1"] == pytest.approx((6 / 7 + 1 + 0) / 3)


@pytest.mark.parametrize(("golds", "threshold"), [(([], []), -3), ((["b"], []), 1), ((["b"], ["b"]), 5)])
def test_the_threshold_lies_between_two_margins_or_one_beyond_them(golds, threshold):
    questions = [question(str(i), *gold) for i, gold in enumerate(golds)]
    assert choose_threshold(questions, [Span("b", -2.0), Span("b", 4.0)]) == threshold
