"""Every test that the manual's studies have stated, from the rows in results/, and the page that lists them."""

from collections.abc import Iterator
from functools import cache

import league_tables
import stated_on_berts
import stated_on_decoders
from stated import BERT, DECODER, MIXTURE, Test, each_alone, model
from study_tables import by_seed

from actbench.report.numbers import millions

IN_SHORT_RUNS = {  # the recipe and kind of each model of the study `reproduce`
    "bert-femto-local": ("femto/bert-local", BERT),
    "gpt-femto": ("femto/gpt", DECODER),
    "moe-femto": ("femto/moe", MIXTURE),
}
INTRODUCTION = """# The stated tests

<!-- Written by `make docs` from the rows in docs/results/. Change scripts/stated_tests.py, not this page. -->

This table has all stated tests of the claims on [RAFT](../results/raft.md), [PolyCom](../results/polycom.md) and \
[which activation to use](../results.md), whichever way they fell. \
Those of [attention](../attention.md#does-a-kernel-replace-softmax) are on its page. PolyCom's page has \
[the further comparisons](../results/polycom.md#every-measure-against-swiglu-and-gelu) of `polycom-verdicts`.

A difference is one of held-out losses, in nats, unless it says otherwise. Each verdict has six paired seeds or \
more. An interval is widened for the tests that its study stated with it. So runs that two studies share can \
have two intervals. Only a study with a margin can find two losses \
[level](../statistics.md#better-worse-level-or-inconclusive). In `raft-tasks`, GLUE means \
[the tasks that count](../results/raft.md#does-it-help-on-tasks), unless a row says otherwise, and all pairs \
share three draws of 100 examples. The gains of \
pre-training in `raft-instruments` rest on one pre-trained model. The slopes of `polycom-claims` illustrate \
PolyCom's theorem on deep networks, and do not test it. The two dense tests against SwiGLU in the study \
`reproduce` were stated after their results were known. The head of a study's file has its command.
"""


@cache
def all_tests() -> list[Test]:
    return [*_in_main_job(), *stated_on_berts.tests(), *stated_on_decoders.tests(), *_in_short_runs()]


def page() -> str:
    text = "| test | difference [95 %] | verdict | model | parameters | tokens a parameter | source |\n"
    text += "|---|---:|---|---|---:|---:|---|\n"
    for subject, result, its_verdict, where in all_tests():
        source = f"[{where.study}](../../recipes/studies/{where.study}.yaml), " if where.study else ""
        kind = ", ".join(filter(None, (where.kind, where.remark)))
        tokens = f"{where.tokens_a_parameter:g}" if where.tokens_a_parameter else ""
        parameters = millions(where.parameters) if where.parameters else ""
        cells = [subject, result, its_verdict, kind, parameters, tokens]
        text += f"| {' | '.join(cells)} | {source}[runs](../results/{where.table}.csv) |\n"
    return f"{INTRODUCTION}\n{text}"


def _in_main_job() -> Iterator[Test]:
    bert = model(BERT, "femto/bert-findings", "findings")
    yield from bert.on_loss(each_alone(by_seed("findings", "bert-findings"), ("raf", "gelu")))
    yield bert.on_shapes("bert-findings")
    differences = each_alone(by_seed("findings", "gpt-findings"), ("poly_norm", "swiglu"), ("poly_relu", "swiglu"))
    yield from model(DECODER, "femto/gpt-findings", "findings").on_loss(differences)


def _in_short_runs() -> Iterator[Test]:
    study = league_tables.stated("reproduce")
    for claim in study["claims"]:
        recipe, kind = IN_SHORT_RUNS[claim["model"]]
        pair = claim["activation"], claim.get("against", study["baseline"])
        yield from model(kind, recipe, "reproduce").on_loss(each_alone(by_seed("reproduce", claim["model"]), pair))
