"""The README's BERT, at its full size, learns to compare two texts from 100 examples."""

import json
import re

import pytest

from support.commands import checked, main_here
from support.paths import ROOT, real_data

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

README = (ROOT / "README.md").read_text(encoding="utf-8")


def command(start):
    """The arguments of the README's first command that begins so."""
    return re.search(f"^actbench ({start} .*)", README, re.MULTILINE)[1].split()


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """A working folder in which the README's recipe has been pre-trained."""
    folder = tmp_path_factory.mktemp("readme")
    (folder / "raf.yaml").write_text(re.search(r"```yaml\n(# raf\.yaml\n.*?)```", README, re.DOTALL)[1])
    checked(main_here(command("pretrain"), folder), 0)
    return folder


def spearman(arguments, folder):
    (result,) = json.loads(checked(main_here([*arguments, "--json"], folder), 0).stdout)["results"]
    return result["scores"]["dev"]["spearman"]


def test_it_scores_far_above_chance_on_sts_b(request):
    glue = real_data("glue")
    folder = request.getfixturevalue("folder")  # only now, so that a test that is skipped trains nothing
    (folder / "GLUE").symlink_to(glue)
    assert spearman(command("finetune glue"), folder) > 0.45  # about 0.1 without pre-training


def test_it_tells_how_much_two_passages_have_in_common(folder):
    """A stand-in task, for a machine without GLUE."""
    options = ["--from", "my-bert-raf-s0", "--tasks", "probe_overlap", "--train-size", "100"]
    assert spearman(["finetune", "probes", *options], folder) > 0.7
