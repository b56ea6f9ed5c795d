"""A user's code changes nothing outside its activation, and its coefficients are fp32."""

import json
import logging
import os
import subprocess
import sys
import warnings

import numpy as np
import pytest
import torch
from safetensors.torch import load_file

from actbench.activations import code_hash, create
from support.faults import refusal
from support.pretraining import plan_run, train

MODULE = """\
import logging, os, sys, warnings
import numpy as np
import torch
{top}

class Mine(torch.nn.Module):
    def __init__(self):
        super().__init__()
        {constructor}

    def forward(self, x):
        {call}
        return torch.nn.functional.gelu(x)
"""
SETTINGS = [
    "torch.set_default_dtype(torch.float64)",
    "torch.set_grad_enabled(False)",
    "torch.set_num_threads(3)",
    "torch.set_float32_matmul_precision('medium')",
    "torch.backends.cuda.matmul.allow_tf32 = True",
    "torch.backends.cuda.matmul.fp32_precision = 'tf32'",
    "torch.backends.fp32_precision = 'tf32'",
    "torch.backends.cudnn.fp32_precision = 'tf32'",
    "torch.backends.cudnn.benchmark = True",
    "torch.backends.cuda.enable_flash_sdp(False)",
    "torch.use_deterministic_algorithms(True)",
    "torch.autograd.set_detect_anomaly(True)",
    "torch.set_autocast_enabled('cpu', True)",
    "torch.set_flush_denormal(True)",
    "torch.manual_seed(5); np.random.seed(5)",
    "np.seterr(all='raise')",
    "os.chdir('..')",
    "os.environ['CUDA_VISIBLE_DEVICES'] = '7'",
]
SCRIPT_SETTINGS = [
    "torch.set_default_device('meta')",
    "torch.set_default_device('cpu')",
    "warnings.simplefilter('error')",
    "logging.basicConfig(level=1, force=True)",
    "sys.path.append('x')",
]


def module(top="", constructor="", call=""):
    return MODULE.format(top=top, constructor=constructor, call=call)


def process_state():
    backends, root = torch.backends, logging.getLogger()
    return [
        torch.ones(1).dtype, torch.ones(1).device, torch.is_grad_enabled(), torch.get_num_threads(),
        torch.get_float32_matmul_precision(), backends.cuda.matmul.allow_tf32, backends.fp32_precision,
        backends.cuda.matmul.fp32_precision, backends.cudnn.fp32_precision,
        backends.cudnn.allow_tf32, backends.cudnn.benchmark, backends.cuda.flash_sdp_enabled(),
        torch.are_deterministic_algorithms_enabled(), torch.is_anomaly_enabled(), torch.is_autocast_enabled("cpu"),
        torch.tensor(1e-40).item(), torch.get_rng_state().tolist(), np.random.get_state()[1].tolist(), np.geterr(),
        os.path.realpath("."), os.environ.get("CUDA_VISIBLE_DEVICES"), os.environ.get("MPLBACKEND"), list(sys.path),
        torch.overrides.has_torch_function((None,)),
        list(sys.argv), warnings.filters[0], root.level, list(root.handlers),
    ]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize(
    "place",
    [*({"top": line} for line in SETTINGS + SCRIPT_SETTINGS), *({"constructor": line} for line in SETTINGS)],
    ids=str,
)
def test_a_setting_of_the_process_is_undone(place, write):
    write(module(**place), "mine.py")
    before = process_state()
    create("mine.py:Mine")
    code_hash("mine.py:Mine")
    assert process_state() == before


@pytest.mark.slow
def test_a_file_that_sets_the_default_dtype_trains_like_the_built_in_function(write, tiny_recipe):
    write(module(top=SETTINGS[0]), "mine.py")
    runs = [train(tiny_recipe("gpt"), f"model.activation.name={name}") for name in ("gelu", "mine.py:Mine")]
    built_in, own = (load_file(run.folder / "model.safetensors") for run in runs)
    torch.testing.assert_close(own, built_in)


def test_constants_in_a_files_own_default_dtype_become_fp32(write):
    constructor = f"{SETTINGS[0]}; self.w = torch.ones(4)"
    write(module(f"{SETTINGS[0]}; W = torch.eye(4)", constructor, "x = self.w * x @ W"), "mine.py")
    assert create("mine.py:Mine", width=4)(torch.ones(4)).dtype == torch.float32


def test_a_change_that_cannot_be_undone_is_refused(write, tiny_recipe):
    gelu = torch.nn.functional.gelu
    write(module(top="torch.nn.functional.gelu = torch.relu"), "mine.py")
    assert "it replaces torch.nn.functional.gelu" in refusal(create, "mine.py:Mine")
    assert torch.nn.functional.gelu is gelu
    write(module(constructor="torch.set_default_device('meta')"), "mine.py")
    assert "constructor sets the default device" in refusal(create, "mine.py:Mine")
    assert torch.ones(1).is_cpu
    write(module(call=SETTINGS[3]), "mine.py")
    before = torch.get_float32_matmul_precision()
    message = refusal(plan_run, tiny_recipe("gpt"), "model.activation.name=mine.py:Mine")
    assert "each call changes the precision of matrix products" in message
    assert torch.get_float32_matmul_precision() == before


@pytest.mark.parametrize("dtype", ["bfloat16", "float16"])
def test_coefficients_and_buffers_are_fp32_and_name_the_run_anew(dtype, write):
    tensor = f"torch.ones(1, dtype=torch.{dtype})"
    constructor = f"self.a = torch.nn.Parameter({tensor}); self.b = torch.nn.Buffer({tensor})"
    write(module(constructor=f"{constructor}; self.n = torch.nn.Buffer(torch.tensor(1))"), "mine.py")
    dtypes = [tensor.dtype for tensor in create("mine.py:Mine").state_dict().values()]
    assert dtypes == [torch.float32, torch.float32, torch.int64]
    assert code_hash("mine.py:Mine").endswith("+fp32") and code_hash("mine.py:Mine", whole_file=True).endswith("+fp32")


def test_coefficients_in_float64_stay_so_unless_that_is_the_files_default(write):
    constructor = "self.c = torch.nn.Parameter(torch.ones(1, dtype=torch.float64))"
    write(module(constructor=constructor, call="x = (x.double()[..., None] @ self.c).to(x.dtype)"), "mine.py")
    assert create("mine.py:Mine").c.dtype == torch.float64 and "+" not in code_hash("mine.py:Mine")
    write(module(SETTINGS[0], constructor, "x = x[..., None] @ self.c"), "mine.py")
    assert create("mine.py:Mine").c.dtype == torch.float32


@pytest.mark.parametrize("place", ["top", "constructor", "call"])
@pytest.mark.parametrize(
    "patch",
    [
        "torch.nn.LayerNorm.forward = lambda self, x: x",
        "torch.nn.LayerNorm.forward = torch.no_grad()(lambda self, x: x)",
        "torch.nn.LayerNorm.__call__ = torch.nn.Identity.forward",
        "torch.nn.init.normal_ = torch.nn.init.uniform_",
        "torch.tanh = torch.sigmoid",
        "torch.Tensor.tanh = torch.Tensor.sigmoid",
        "torch.nn.modules.module.register_module_forward_hook(lambda module, x, y: 2 * y)",
    ],
)
def test_a_patch_of_torch_is_refused_and_undone(patch, place, write):
    def results():
        x = torch.arange(3.0)
        drawn = torch.nn.init.normal_(x.clone(), generator=torch.Generator().manual_seed(0))
        return torch.stack([torch.nn.LayerNorm(3)(x), drawn, torch.tanh(x), x.tanh()])

    before = results()
    write(module(**{place: patch}), "mine.py")
    assert "would change the whole model" in refusal(create, "mine.py:Mine")
    assert torch.equal(results(), before)


@pytest.mark.slow
def test_what_torch_wraps_when_it_first_compiles_is_not_blamed_on_the_file(write):
    write(module(top="torch.compile(torch.nn.Tanh(), backend='eager')(torch.ones(1))"), "mine.py")
    script = "from actbench.activations import create; create('mine.py:Mine')"
    subprocess.run([sys.executable, "-c", script], check=True)  # this process may have compiled already


@pytest.mark.slow
def test_a_scripts_top_level_neither_spoils_json_nor_sees_the_commands_arguments(write, actbench):
    script = """
import argparse
import matplotlib.pyplot as plt
parser = argparse.ArgumentParser()
parser.add_argument("--slope", default=2)
arguments = parser.parse_args()
print("from the top level")
os.system("echo from a subprocess")
plt.plot([0, 1])
plt.show()
"""
    write(module(script, "print('from the constructor')", "print('from a call')"), "mine.py")
    done = actbench("activations", "show", "mine.py:Mine", "--json")
    assert json.loads(done.stdout)["name"] == "mine.py:Mine"
    assert done.stderr.count("from the top level") == 1 and "from a subprocess" in done.stderr


@pytest.mark.parametrize("line", ["input('slope?')", "sys.exit('usage')"])
def test_a_script_that_needs_a_user_is_told_where_to_put_that(line, write):
    write(module(top=line), "mine.py")
    message = refusal(create, "mine.py:Mine")
    assert "mine.py:4" in message and "if __name__ == '__main__':" in message
