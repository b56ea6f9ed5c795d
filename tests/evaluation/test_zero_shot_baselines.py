"""The zero-shot scores without a network, which the manual shows beside a decoder's."""

from itertools import permutations

import numpy as np
import pytest
import torch
from zero_shot_baselines import bigrams_of, likelihood, rows, with_context

from actbench.data.tasks.requests import Item, Request, RequestTask
from actbench.evaluation.load import load
from actbench.evaluation.zero_shot.scoring import Scorer
from support.request_files import LONG


def test_the_predictions_are_those_worked_out_by_hand():
    bigrams = bigrams_of(np.array([0, 1, 0, 1, 0, 2]), 4)
    fallback = np.array([2, 2, 2, 1]) / 7
    after_0 = np.array([0, 1.25, 0.25, 0]) / 3 + fallback / 2
    assert bigrams(np.array([3, 0])) == pytest.approx(after_0)
    assert with_context(bigrams, np.array([0, 3, 0])) == pytest.approx((after_0 + np.array([2, 0, 0, 1 + 3]) / 3) / 3)
    assert with_context(bigrams, np.array([0, 3])) == pytest.approx((fallback + np.array([1, 0, 0, 1]) / 2) / 2)


@torch.no_grad()
def test_a_baseline_sees_what_the_decoder_sees(decoder):
    scorer = Scorer(decoder, load(decoder), 2)

    def by_decoder(context):
        return scorer.model.logits(torch.tensor(context)[None])[0, -1].softmax(-1).numpy()

    for texts in (("the old", " river stone"), (LONG, " river stone"), ("the", f" {LONG}")):
        (expected,) = scorer.score([scorer.encode(*texts)])
        assert likelihood(by_decoder, scorer, Request(*texts)) == pytest.approx(expected, rel=1e-5)


def test_an_answer_is_copied_only_from_within_the_window(decoder):
    def sciq(gap):
        items = []
        for wrong, right in permutations(["river", "stone", "house", "wind", "child"], 2):
            context = f"near the {right} and the {right}{gap} with the"
            items.append(Item(right, (Request(context, f" {wrong}"), Request(context, f" {right}")), gold=1))
        return RequestTask("sciq", "choice", tuple(items), "acc", {"subset": True})

    bigrams, mixed, counted, _, mixed_far, counted_far = rows(decoder, [sciq(""), sciq(" old" * 40)])
    assert [row["score"] for row in (bigrams, mixed, counted, mixed_far)] == pytest.approx([0.5, 1, 1, 0.5], abs=0.1)
    assert 0.2 < counted_far["score"] < 0.8, "a tie favours no position"
    assert mixed["bits_per_byte"] < bigrams["bits_per_byte"] and counted["bits_per_byte"] is None
