"""The README's four commands, one after the other, from a recipe to their results."""

import json

from support import nli_files


def test_pretrain_finetune_eval_and_plot(actbench, tiny_recipe, tmp_path):
    def result(*words):
        return json.loads(actbench(*words, "--json", check=0).stdout)

    recipe = tiny_recipe(model={"activation": "raf"}, budget={"steps": 40}, optimizer={"lr": 1e-2})
    trained = result("pretrain", "--recipe", recipe)
    assert trained["validation_loss"] < trained["unigram_loss"] + 0.2  # it has learned how frequent the words are

    glue = nli_files.mnli(tmp_path / "GLUE", rows=120)  # one word gives the label away; guessing scores a third
    options = ["--tasks", "mnli", "--data", glue, "--set", "lr=3e-3", "--set", "epochs=20"]
    (tuned,) = result("finetune", "glue", "--from", "tiny-bert-raf-s0", *options)["results"]
    assert tuned["scores"]["dev_matched"]["accuracy"] > 0.6

    (measured,) = result("eval", "perplexity", "tiny-bert-raf-s0")["results"]
    assert measured["run"] == trained["run"] and abs(measured["loss"] - trained["validation_loss"]) < 0.2

    result("plot", "activations", "tiny-bert-raf-s0", "-o", "raf.svg")
    figure = (tmp_path / "raf.svg").read_text("utf-8")
    assert "Layer 1" in figure and "Layer 2" in figure
