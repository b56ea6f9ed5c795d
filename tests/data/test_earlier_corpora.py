"""A run of 0.8 is evaluated and resumed on its own data, where today's rules would read its corpus differently."""

import json
from pathlib import Path

import pytest

from actbench.data.tokens.packing import pack_texts
from actbench.evaluation.training_data import tokens_of
from support.commands import command
from support.pretraining import as_before_0_9, plan_run, results, train
from support.tiny import prose

pytestmark = pytest.mark.slow

TEXTS = [prose(seed, 100) for seed in range(40)]
SPLITS = {"train": TEXTS[:21], "val": TEXTS[20:]}


@pytest.mark.parametrize("layout", ["data/{}.json", "data/{}.bin", "data/below/{}_notes.md"])
def test_such_a_run_is_evaluated_and_resumed_but_not_reused(layout, tiny_recipe, decoder, write, tmp_path, monkeypatch):
    tokenizer = decoder.file("tokenizer.json")
    Path("data/below").mkdir(parents=True)
    for split, texts in SPLITS.items():
        path = Path(layout.format(split))
        content = {".json": json.dumps(texts).encode(), ".bin": pack_texts(tokenizer, texts).tobytes()}
        path.write_bytes(content.get(path.suffix, "\n".join(texts[1:]).encode()))
    if "below" in layout:
        for number in range(8):
            write(prose(100 + number, 100), f"data/{number}.md")
    recipe = tiny_recipe("gpt", corpus={"files": ["data"]}, tokenizer={"file": str(tokenizer)}, budget={"steps": 2})
    with as_before_0_9():
        run = train(recipe)
    expected = results(run.folder)
    assert plan_run(recipe).folder != run.folder

    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "empty"))
    assert tokens_of(run).hash == run.info["data"]["hash"]
    (run.folder / "manifest.json").unlink()
    resumed = command("pretrain", "--recipe", recipe, "--runs", run.folder.parent, "--resume", "--json")
    assert json.loads(resumed.stdout)["run"] == run.id and results(run.folder) == expected
