"""A glob of runs also matches the runs that were made from them."""

import json

import pytest

from support.commands import command


@pytest.mark.slow
def test_a_glob_works_again_once_it_matches_an_evaluation(tiny_recipe, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    command("pretrain", "--recipe", tiny_recipe("gpt"))
    command("eval", "perplexity", *tmp_path.glob("runs/tiny-gpt-*"))
    model, evaluation = sorted(tmp_path.glob("runs/tiny-gpt-*"))
    again = command("eval", "perplexity", model, evaluation, "--json")
    assert [result["run"] for result in json.loads(again.stdout)["results"]] == [model.name]
    assert "left out: 1 run" in again.stderr
    command("plot", "activations", model, evaluation, "-o", "functions.svg")
    assert "is not a pre-training run" in command("eval", "perplexity", evaluation, check=2).stderr
