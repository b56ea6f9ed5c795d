"""The processes that a study starts for its jobs."""

import subprocess
import sys

import pytest


@pytest.mark.slow
def test_a_worker_that_has_imported_the_compiler_exits_silently(tmp_path):
    (tmp_path / "job.py").write_text("import torch._dynamo\ndef main(word): print(word)")
    script = "from actbench.training.runtime.processes import run_module; run_module('job', {}, 'done')"
    worker = subprocess.run([sys.executable, "-c", script], cwd=tmp_path, capture_output=True, text=True)
    assert (worker.stdout, worker.stderr) == ("done\n", "")
