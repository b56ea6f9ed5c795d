"""Chooses the best device, precision and compiler for this machine, and compiles models."""

import logging
import os
import re
import shutil
import sys
import sysconfig
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any, cast

import torch
from torch import nn

from actbench.config.schema import HardwareSection, Recipe
from actbench.errors import BadInput, Problem, first_line
from actbench.messages import log
from actbench.nn.bert import Bert, Finetuned
from actbench.nn.block import Block
from actbench.nn.gpt import Gpt
from actbench.nn.loss import CrossEntropyChunk
from actbench.nn.matmul import cpu_has, fastest_fp32_matmul
from actbench.store.cuda import has_cuda
from actbench.store.schema import HardwareRecord

# Reduction order must not depend on kernel autotuning: another process could pick a different kernel, and a resumed
# run would not be bit-identical.
COMPILER: dict[str, Any] = {"deterministic": True}
COMPILER_THREADS = "TORCHINDUCTOR_COMPILE_THREADS"
# Options for a tiny model on a CPU. Together they cut the time per step of femto/bert-findings by 5% on a Xeon.
TINY_COMPILER: dict[str, Any] = {
    "size_asserts": False,  # the compiled code would check its tensors' sizes in Python at every step
    "alignment_asserts": False,
    "pattern_matcher": False,  # its rewrites are meant for large tensors
    "cpp.enable_floating_point_contract_flag": "fast",  # a * b + c in one instruction
    "cpp_wrapper": True,  # one C++ file for a graph, not one for each kernel: compiling takes a quarter less time
}
# This logger prints a traceback if a dynamic-shape backward graph fails to compile. The backward pass then raises the
# same error.
BACKWARD_LOG = "torch._functorch._aot_autograd.graph_compile"
USUAL_CXX = "clang++" if sys.platform == "darwin" else "g++"  # the only compiler that torch tries, unless CXX is set
GET_CXX = f"install {USUAL_CXX}, or name another C++ compiler in CXX"
NO_COMPILER = f"training without a compiler: slower, a small model takes up to twice as long ({GET_CXX})"

SINGLE: dict[str, Any] = {"strategy": "single", "devices": 1, "nodes": 1}
# A setting is omitted from run.json if it has the value given here.
LEFT_OUT = SINGLE | {"deterministic": False, "fused_dropout": False, "compile_failed": False, "pieces": 1}
GRAPHS_PER_LAYER = 4  # training and validation, each with the activation's coefficients frozen and unfrozen
FIRST_BATCH = (64, 32)  # sequences and tokens of the warm-up batch that triggers compilation
BF16_WIDTH = 128  # d_model from which bf16 is mostly faster than fp32 on a CPU without a compiler
TINY_LAYERS, TINY_WIDTH, TINY_VOCABULARY = 2, 64, 1024  # the largest model that is compiled as one graph
MPS_WIDTH = 256  # d_model from which `auto` picks Apple's GPU; narrower models give each kernel too little work

_keeps_code = False  # see `keep_compiled_code`


@dataclass(frozen=True)
class Hardware:
    """The hardware settings chosen for a run. They are recorded in its run.json."""

    device: str
    precision: str  # fp32 or bf16: the dtype of matrix products; weights and optimiser are fp32 either way
    compiled: bool
    threads: int  # of each process
    strategy: str = "single"
    devices: int = 1  # processes per node
    nodes: int = 1
    deterministic: bool = False  # torch uses deterministic algorithms only
    fused_dropout: bool = False  # attention's fused kernel draws its own dropout masks
    compile_failed: bool = False  # if so, the run is uncompiled from some step on, usually the first
    pieces: int = 1  # splits per micro-batch, to fit in memory; called `oom_splits` outside run.json

    @property
    def processes(self) -> int:
        return self.devices * self.nodes

    def facts(self) -> HardwareRecord:
        """JSON data for the run's record, without the values in LEFT_OUT."""
        return cast(HardwareRecord, {key: value for key, value in asdict(self).items() if LEFT_OUT.get(key) != value})

    def in_precision_of(self, earlier: HardwareRecord | None) -> Hardware:
        """Returns these settings with the precision of an earlier run, if that run used the same kind of device."""
        if earlier is None or earlier["device"] != self.device or earlier["precision"] == self.precision:
            return self
        log.warning(f"continuing in {earlier['precision']} as before, although {self.precision} would be faster here")
        return replace(self, precision=earlier["precision"])

    def autocast(self) -> torch.autocast:
        return torch.autocast(self.device, torch.bfloat16, enabled=self.precision == "bf16")

    @contextmanager
    def algorithms(self) -> Iterator[None]:
        """Selects the fastest matmul kernels and, if the run asks for them, deterministic algorithms."""
        with ExitStack() as settings:
            if self.device == "cpu":
                settings.enter_context(fastest_fp32_matmul())
            if self.deterministic and not torch.are_deterministic_algorithms_enabled():
                os.environ.setdefault("CUBLAS_WORKSPACE_CONFIG", ":4096:8")  # cuBLAS needs it to be deterministic
                torch.use_deterministic_algorithms(True)
                settings.callback(torch.use_deterministic_algorithms, False)
            yield


def choose(section: HardwareSection, width: int | None = None, *, compile_key: str = "hardware.compile") -> Hardware:
    """Resolves every `auto` for a model of that `width`; None assumes a wide model.

    Raises BadInput for a device or compiler that is required and missing; `compile_key` names the compiler's setting.
    """
    device = _device(section.device)
    if device == "mps" and section.device == "auto" and width is not None and width < MPS_WIDTH:
        device = "cpu"
    if device == "mps" and section.deterministic:
        if section.device == "mps":
            raise BadInput(Problem("mps has no deterministic mode", key="hardware.deterministic", hint="device: cpu"))
        device = "cpu"
    if device == "mps" and section.processes > 1:
        raise BadInput(Problem("mps supports only one device", key="hardware.strategy", hint="single"))
    if section.compile == "always" and not has_compiler(device):
        hint = f"{GET_CXX}; or use auto or never" if device == "cpu" else "use auto or never"
        raise BadInput(Problem(f"no compiler found for {device}", key=compile_key, hint=hint))
    compiled = section.compile != "never" and has_compiler(device)
    precision = section.precision
    if precision == "auto":
        narrow = device == "cpu" and not compiled and width is not None and width < BF16_WIDTH
        precision = "bf16" if bf16_is_faster(device) and not narrow else "fp32"
    elif precision == "bf16" and device == "cuda" and not bf16_is_faster(device):
        precision = "fp32"  # this GPU only emulates bf16, which rules out fused attention and compilation
    return Hardware(
        device=device,
        precision=precision,
        compiled=compiled,
        threads=torch.get_num_threads(),
        strategy=section.strategy,
        devices=section.devices,
        nodes=section.nodes,
        deterministic=section.deterministic,
        fused_dropout=device == "cuda" and not section.deterministic,
    )


def bf16_is_faster(device: str) -> bool:
    """Whether the device has native bf16 matmuls. CPUs need AMX or AVX512-BF16; emulation is slower than fp32."""
    if device == "cuda":
        return torch.cuda.is_bf16_supported(including_emulation=False)
    if device == "cpu":
        return cpu_has("amx_bf16") or cpu_has("avx512_bf16")
    return False


def has_compiler(device: str) -> bool:
    """Whether torch can compile: it needs a C++ compiler for the CPU, triton and a C compiler for CUDA."""
    if device == "cuda":
        names = [os.environ["CC"]] if "CC" in os.environ else ["gcc", "clang"]  # all that Triton tries
        return find_spec("triton") is not None and any(map(shutil.which, names))
    return device == "cpu" and shutil.which(os.environ.get("CXX", USUAL_CXX)) is not None


def compiler_error(error: Exception) -> str:
    """One line on why compiling failed: the C compiler's first error if any, else the start of torch's message."""
    if "Python.h" in str(error):
        return "Python's headers are missing (on Debian and Ubuntu: apt install python3-dev)"
    diagnostic = re.search(r": ((?:fatal )?error: .{1,200})", str(error))
    if diagnostic is None:
        return first_line(error).rstrip(":")
    # torch gives the linker these folders without quotes (pytorch/pytorch#191010).
    for folder in (str(Path(torch.__file__).parent), sysconfig.get_config_var("LIBDIR") or ""):
        if " " in folder and re.search(r"\bld\b|linker", str(error)):
            return f"torch cannot link with a space in the path '{folder}', so install it in a folder without one"
    return diagnostic[1]


def compile_for_training(model: Bert | Gpt, recipe: Recipe, hardware: Hardware) -> None:
    """Compiles a model in place: block by block, or as one graph if it is tiny and runs on one CPU thread.

    Calling the blocks separately costs a tiny model a seventh of its time per step. A deeper model would take too long
    to compile as one graph.
    """
    has_few_logits = model.head.decoder.out_features <= TINY_VOCABULARY
    # In a single graph, several threads would sum the embedding gradient in varying order, so runs would not be
    # reproducible.
    is_one_thread = hardware.device == "cpu" and hardware.strategy == "single" and hardware.threads == 1
    if is_tiny(recipe) and has_few_logits and is_one_thread:
        reset_compiler(recipe.model.n_layers)
        _compile_method(model, "forward", dynamic=False, **TINY_COMPILER)
    else:
        compile_blocks(model)


def is_tiny(recipe: Recipe) -> bool:
    """Whether the model has so few and so narrow layers that it may be compiled as one graph."""
    return recipe.model.n_layers <= TINY_LAYERS and recipe.model.d_model <= TINY_WIDTH


def build_compiler_headers() -> None:
    """Fills the compiler's cache with the headers that every tiny model needs. The first time takes half a minute."""
    torch.compile(lambda x: x + 1, options=compiler_options() | TINY_COMPILER)(torch.zeros(TINY_WIDTH))


def compile_blocks(model: Bert | Gpt) -> None:
    """Compiles `embedded`, each block and the loss in place, keeping parameter names. Equal layers share graphs."""
    reset_compiler(len(model.layers))
    _compile_method(model, "embedded", dynamic=False)
    losses = [module for module in model.modules() if isinstance(module, CrossEntropyChunk)]
    for module in (*model.layers, *losses):
        compile_module(module)


def compile_module(module: nn.Module) -> None:
    """Compiles a module in place for static shapes. Training and benchmarks both compile through this function."""
    module.compile(dynamic=False, options=compiler_options())


def compile_for_any_shape(encoder: Bert | Gpt) -> None:
    """Compiles the embeddings, attention and each block's position-wise layers in place, with dynamic shapes.

    Blocks are not compiled whole, because removing and restoring padding depends on the batch.
    """
    logging.getLogger(BACKWARD_LOG).setLevel(logging.ERROR)
    _compile_method(encoder, "embedded", dynamic=True)
    for block in encoder.modules():
        if isinstance(block, Block):
            _compile_method(block, "after_attention", dynamic=True)
            _compile_method(block.attention, "attend", dynamic=True)


def warm_up_compiler(model: Finetuned, batch_sizes: Collection[int]) -> None:
    """Triggers compilation of a new model with a fixed warm-up batch.

    The compiler lays out loops for the sizes of its first inputs. Without this, a run's rounding would depend on what
    was trained earlier, in this process or in another that left its graphs in the cache.
    """
    device = next(model.parameters()).device
    n_sequences, max_length = FIRST_BATCH
    length = min(max_length, model.encoder.length)
    counts = [n_sequences]
    if 1 in batch_sizes:  # the compiler treats a batch of one sequence as a special case
        counts.append(1)
    for count in counts:
        tokens = torch.zeros(count, length, dtype=torch.int64, device=device)
        lengths = length - torch.arange(count, device=device) % 2
        attention_mask = torch.arange(length, device=device) < lengths[:, None]
        model(tokens, tokens, attention_mask).float().sum().backward()
    model.zero_grad()


def keep_compiled_code(keep: bool = True) -> None:
    """Sets whether the next model in this process reuses the last model's compiled graphs. The two must match."""
    global _keeps_code
    _keeps_code = keep


def reset_compiler(n_layers: int) -> None:
    """Prevents earlier models' graphs from using up the recompile limit, beyond which a model runs eagerly."""
    config = torch.compiler.config
    n_graphs = GRAPHS_PER_LAYER * n_layers
    if _keeps_code:
        config.recompile_limit += n_graphs
    else:
        torch.compiler.reset()
        config.recompile_limit = max(config.recompile_limit, n_graphs)


def _compile_method(module: nn.Module, method: str, *, dynamic: bool, **options: Any) -> None:
    compiled = torch.compile(getattr(module, method), dynamic=dynamic, options=compiler_options() | options)
    setattr(module, method, compiled)


def compiler_options() -> dict[str, Any]:
    """The options of every `torch.compile`, with the number of compiler processes that `use_threads` has set.

    The number is passed explicitly because the compiler reads COMPILER_THREADS only on import, which may happen before
    a job learns its share of the cores.
    """
    if COMPILER_THREADS in os.environ:
        return COMPILER | {"compile_threads": int(os.environ[COMPILER_THREADS])}
    return COMPILER


def seed_generators(seed: int, device: torch.device) -> None:
    """Seeds the generators of torch that a model on this device may draw from."""
    # torch.manual_seed would format a stack trace for each kind of GPU that is not in use: 2 ms in every step.
    torch.default_generator.manual_seed(seed)
    if device.type == "cuda":
        torch.cuda.manual_seed(seed)
    elif device.type == "mps":
        torch.mps.manual_seed(seed)


def now(device: str) -> float:
    """time.perf_counter() after synchronising the device."""
    if device == "cuda":
        torch.cuda.synchronize()
    elif device == "mps":
        torch.mps.synchronize()
    return time.perf_counter()


def use_threads(n: int) -> None:
    """Sets this process's thread count to `n` for torch, compiled kernels, the compiler and the tokenizer."""
    for variable in ("OMP_NUM_THREADS", "RAYON_NUM_THREADS", COMPILER_THREADS):
        os.environ[variable] = str(n)
    torch.set_num_threads(n)


def _device(name: str) -> str:
    is_present = {"cuda": has_cuda(), "mps": torch.backends.mps.is_available(), "cpu": True}
    present = [device for device in is_present if is_present[device]]
    if name == "auto":
        return present[0]
    if name not in present:
        hint = f"found: {', '.join(present)}"
        raise BadInput(Problem(f"no {name} device on this machine", key="hardware.device", hint=hint))
    return name
