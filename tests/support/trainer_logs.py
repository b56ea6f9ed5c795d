"""Made-up logs in the formats of other trainers, and the verdict that is right for them."""

import json

import pytest
from scipy import stats

from support.commands import command

FOLDERS = ("logs/relu2", "logs/mine")
LOSSES = {"relu2": [3.2812, 3.2871, 3.2768], "mine": [3.2791, 3.2853, 3.2744]}  # by seed
MILLISECONDS = {"relu2": 50, "mine": 51}  # a step
SPEEDRUN = "step:{step}/{steps} val_loss:{loss:.4f} val_acc:{accuracy:.4f} train_time:{ms}ms step_avg:{dt}ms\n"


def verdict(*words):
    """The JSON data, and its last row."""
    facts = json.loads(command("verdict", *(words or FOLDERS), "--json").stdout)
    return facts, facts["results"][-1]


def assert_paired(row):
    expected = stats.ttest_rel(LOSSES["mine"], LOSSES["relu2"])
    assert (row["activation"], row["test"], row["pairs"], row["verdict"]) == ("mine", "paired", 3, "better")
    assert row["values"] == LOSSES["mine"] and row["p"] == pytest.approx(expected.pvalue)
    assert row["interval"] == pytest.approx(list(expected.confidence_interval()))


def log(final_loss, template=SPEEDRUN, dt=50, steps=2000):
    """A log with five validations."""
    text = ""
    for step in range(0, steps + 1, steps // 4):
        loss = final_loss + 1 - step / steps
        times = {"dt": dt, "ms": step * dt, "minutes": step * dt / 60_000}
        text += template.format(step=step, steps=steps, loss=loss, accuracy=1 / loss, **times)
    return text


def write_examples(folder, template=SPEEDRUN, name="seed{seed}.txt", head="", tail=""):
    """Writes the same six runs into logs/relu2 and logs/mine, and as results.csv."""
    rows = ["activation,lr,seed,val_loss"]
    for variant, losses in LOSSES.items():
        for seed, loss in enumerate(losses):
            path = folder / "logs" / variant / name.format(seed=seed)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(head.replace("{seed}", str(seed)) + log(loss, template, MILLISECONDS[variant]) + tail)
            rows.append(f"{variant},0.01,{seed},{loss}")
    (folder / "results.csv").write_text("\n".join(rows) + "\n")
