"""Isolates user code from the process: global settings are restored afterwards, and its output goes to stderr.

Otherwise a line such as `torch.set_default_dtype(torch.float64)` would change the whole model in one of two paired
runs, and confound the comparison.
"""

import contextlib
import inspect
import io
import logging
import os
import sys
import sysconfig
import warnings
from collections.abc import Callable, Iterator
from functools import cache, partial
from pathlib import Path
from types import FunctionType
from typing import Any

from actbench.activations.context import seeded

DTYPE = "the default dtype"
DEVICE = "the default device"
MATMUL_PRECISION = "the precision of matrix products"

Setting = tuple[str, Callable[[], Any], Callable[[Any], Any]]  # its name in messages, its getter and its setter


def is_installed(path: Path) -> bool:
    """Whether the file belongs to Python, to an installed package or to actbench."""
    in_packages = not {"site-packages", "dist-packages"}.isdisjoint(path.parts)
    return in_packages or any(path.is_relative_to(folder) for folder in _installed_folders())


@cache
def _installed_folders() -> list[Path]:
    import torch

    standard_library = Path(sysconfig.get_path("stdlib"))
    actbench = Path(__file__).parents[2]
    beside_torch = Path(torch.__file__).parents[1]  # not called site-packages after `pip install --target`
    return [standard_library.resolve(), actbench.resolve(), beside_torch.resolve()]


@contextlib.contextmanager
def isolated(folder: Path | None = None) -> Iterator[set[str]]:
    """Runs code with a fixed seed, in fp32 and in `folder`, then restores the settings of torch and the process.

    Yields a set that, on exit, holds the names of the torch settings that the code changed. Raises ValueError if the
    code monkey-patches torch.
    """
    import torch

    with _restoring(_torch_settings() + _process_settings()), contextlib.chdir(folder or "."), seeded():
        torch.set_default_dtype(torch.float32)
        if _read(torch.get_float32_matmul_precision) != "highest":
            torch.set_float32_matmul_precision("highest")
        with _unpatched(), _restoring(_torch_settings()) as changed, contextlib.redirect_stdout(sys.stderr):
            yield changed


@contextlib.contextmanager
def as_script(path: Path) -> Iterator[None]:
    """Runs a script's top-level code non-interactively: no command-line arguments, empty stdin and no plot windows.

    Its stdout, including that of subprocesses and C code, is redirected to stderr. Its changes to the warning filters
    and the logging configuration are undone.
    """
    root = logging.getLogger()
    with contextlib.ExitStack() as undo:
        for owner, attribute in ((sys, "argv"), (sys, "stdin"), (root, "handlers")):
            undo.callback(setattr, owner, attribute, getattr(owner, attribute))
        undo.callback(root.setLevel, root.level)
        sys.argv = [str(path)]
        sys.stdin = io.StringIO()
        root.handlers = list(root.handlers)
        os.environ["MPLBACKEND"] = "agg"  # `isolated` restores the environment
        if "matplotlib" in sys.modules and "matplotlib.pyplot" not in sys.modules:  # it has already read MPLBACKEND
            sys.modules["matplotlib"].use("agg")
        undo.enter_context(warnings.catch_warnings())
        with contextlib.suppress(OSError):  # one of the two streams is closed
            stdout = os.dup(1)
            undo.callback(os.close, stdout)
            undo.callback(os.dup2, stdout, 1)
            os.dup2(2, 1)
        yield


@contextlib.contextmanager
def silenced() -> Iterator[None]:
    """Discards stdout and stderr. Used to rerun code whose output the user has already seen."""
    with contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(io.StringIO()):
        yield


@contextlib.contextmanager
def _unpatched() -> Iterator[None]:
    """Raises ValueError if the code monkey-patches a part of torch that models use, or registers a global module hook.

    Silently undoing the patch is not enough, because the activation itself may rely on it.
    """
    import torch
    from torch import nn

    layers = [value for value in vars(nn).values() if isinstance(value, type)]
    owners: list[Any] = [torch, torch.Tensor, nn, nn.functional, nn.init, *layers]
    originals = {owner: dict(vars(owner)) for owner in owners}
    hooks_before = [set(hooks) for hooks in _global_hooks()]
    changes = []
    try:
        yield
    finally:
        for owner, values in originals.items():
            changes += [f"replaces {owner.__name__}.{name}" for name in _undo_patches(owner, values)]
        for hooks, before in zip(_global_hooks(), hooks_before, strict=True):
            for key in hooks.keys() - before:
                del hooks[key]
                changes.append("adds a hook to all modules")
    if changes:
        raise ValueError(f"it {changes[0]}, which would change the whole model: limit the change to the activation")


def _undo_patches(owner: Any, originals: dict[str, Any]) -> list[str]:
    """Restores the patched callables of a module or class, including inherited ones, and returns their names."""
    replaced = []
    for name, value in list(vars(owner).items()):
        if originals.get(name) is value:
            continue
        original = originals.get(name, _inherited(owner, name))
        if callable(original) and value is not original and not _is_library_wrapper(value):
            replaced.append(name)
            if name in originals:
                setattr(owner, name, original)
            else:
                delattr(owner, name)
    return replaced


def _inherited(owner: Any, name: str) -> Any:
    for base in getattr(owner, "__mro__", ())[1:]:
        if name in vars(base):
            return vars(base)[name]
    return None


def _is_library_wrapper(value: Any) -> bool:
    """Whether both this wrapper and the function that it wraps are installed code, not the user's.

    For example, torch.compile wraps Module.__init__.
    """
    if not isinstance(value, FunctionType) or not value.__closure__:
        return False
    functions = [function for function in (value, inspect.unwrap(value)) if isinstance(function, FunctionType)]
    return all(is_installed(Path(function.__code__.co_filename).resolve()) for function in functions)


@cache
def _global_hooks() -> list[dict[int, Any]]:
    """Returns torch's registries of global forward hooks and pre-hooks.

    The only public way to reach a registry is through a hook's handle, so a temporary hook is registered.
    """
    from torch.nn.modules.module import register_module_forward_hook, register_module_forward_pre_hook

    registries: list[Any] = []
    for register in (register_module_forward_pre_hook, register_module_forward_hook):
        with register(lambda *_: None) as handle:
            registries.append(handle.hooks_dict_ref())
    return registries


@contextlib.contextmanager
def _restoring(settings: list[Setting]) -> Iterator[set[str]]:
    """Restores the given settings on exit. Yields a set that then holds the names of the settings that had changed."""
    before = [_read(get) for _, get, _ in settings]
    changed: set[str] = set()
    try:
        yield changed
    finally:
        for (name, get, put), value in zip(settings, before, strict=True):
            if value is not None and _read(get) != value:
                changed.add(name)
                put(value)


def _read(get: Callable[[], Any]) -> Any:
    try:
        return get()
    except RuntimeError:  # torch's older precision getters raise once its newer setters have been used
        return None


def _torch_settings() -> list[Setting]:
    import torch
    from torch.backends import cuda, cudnn, mkldnn

    def attribute(name: str, owner: Any, key: str) -> Setting:
        return name, partial(getattr, owner, key), partial(setattr, owner, key)

    def default_device() -> tuple[torch.device, bool]:
        """Returns the default device and whether it was set. Even setting "cpu" routes every op through Python."""
        return torch.get_default_device(), torch.overrides.has_torch_function((None,))

    def set_default_device(before: tuple[torch.device, bool]) -> None:
        torch.set_default_device(None)
        if default_device() != before:
            torch.set_default_device(before[0])

    def flushes_denormals() -> bool:
        return sys.float_info.min / 2 == 0

    settings: list[Setting] = [
        (DTYPE, torch.get_default_dtype, torch.set_default_dtype),
        (MATMUL_PRECISION, torch.get_float32_matmul_precision, torch.set_float32_matmul_precision),
        attribute(MATMUL_PRECISION, torch.backends, "fp32_precision"),
        attribute(MATMUL_PRECISION, cudnn, "fp32_precision"),  # despite its name, CUDA's matmuls inherit it
        attribute(MATMUL_PRECISION, cuda.matmul, "fp32_precision"),
        attribute(MATMUL_PRECISION, mkldnn.matmul, "fp32_precision"),  # type: ignore[attr-defined]
        attribute("reductions in bf16", cuda.matmul, "allow_bf16_reduced_precision_reduction"),
        attribute("reductions in fp16", cuda.matmul, "allow_fp16_reduced_precision_reduction"),
        (DEVICE, default_device, set_default_device),
        ("the gradient mode", torch.is_grad_enabled, torch.set_grad_enabled),
        ("anomaly detection", torch.is_anomaly_enabled, torch.set_anomaly_enabled),
        ("the number of threads", torch.get_num_threads, torch.set_num_threads),
        ("deterministic algorithms", torch.get_deterministic_debug_mode, torch.set_deterministic_debug_mode),
        ("the flushing of denormals", flushes_denormals, torch.set_flush_denormal),
        ("the attention kernels", cuda.flash_sdp_enabled, cuda.enable_flash_sdp),
        ("the attention kernels", cuda.mem_efficient_sdp_enabled, cuda.enable_mem_efficient_sdp),
        ("the attention kernels", cuda.math_sdp_enabled, cuda.enable_math_sdp),
        ("the attention kernels", cuda.cudnn_sdp_enabled, cuda.enable_cudnn_sdp),
        *(attribute("cuDNN's settings", cudnn, key) for key in ("enabled", "benchmark", "deterministic", "allow_tf32")),
        attribute("oneDNN's settings", mkldnn, "enabled"),
    ]
    for device in ("cpu", "cuda"):
        is_enabled = partial(torch.is_autocast_enabled, device)
        enable = partial(torch.set_autocast_enabled, device)
        settings.append(("autocast", is_enabled, enable))
    return settings


def _process_settings() -> list[Setting]:
    import numpy as np

    def set_environment(variables: dict[str, str]) -> None:
        for name in os.environ.keys() - variables.keys():
            del os.environ[name]
        os.environ.update(variables)

    return [
        ("the environment", os.environ.copy, set_environment),
        ("NumPy's error handling", np.geterr, lambda handling: np.seterr(**handling)),
    ]
