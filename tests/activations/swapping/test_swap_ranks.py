"""A swapped model in several processes."""

import os
import subprocess
import sys

import pytest

import actbench
from support.faults import refusal
from support.foreign_models import Gpt, token_ids
from support.paths import ROOT


@pytest.mark.slow
def test_ranks_start_alike_and_their_checkpoints_load_under_ddp_and_fsdp(tmp_path):
    environment = {
        **os.environ,
        "PYTHONPATH": os.pathsep.join([str(ROOT), str(ROOT / "tests")]),
        "GLOO_SOCKET_IFNAME": "lo0" if sys.platform == "darwin" else "lo",
        "OMP_NUM_THREADS": "1",
    }
    command = [sys.executable, "-m", "support.swapping_rank"]
    ranks = [subprocess.Popen([*command, rank, tmp_path], env=environment) for rank in "01"]
    try:
        assert [rank.wait() for rank in ranks] == [0, 0]
    finally:
        for rank in ranks:
            rank.kill()


def test_a_rank_that_has_not_joined_its_group_is_refused(monkeypatch):
    monkeypatch.setenv("WORLD_SIZE", "2")
    assert "init_process_group" in refusal(actbench.swap, Gpt(), "prelu", sample=token_ids())
