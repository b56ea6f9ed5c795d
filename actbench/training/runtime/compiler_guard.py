"""Falls back to eager mode if torch.compile fails or gives wrong gradients.

Compiling can fail in any pass, and compiled code can give a wrong gradient without any error. In both cases the step is
computed again in eager mode, and all later steps stay in eager mode.
"""

import gc
from collections.abc import Callable

import torch
from lightning.fabric import Fabric

from actbench.errors import ActbenchError, BadInput, Problem
from actbench.messages import log
from actbench.nn.moe.router import take_decisions
from actbench.training.module import RecipeModule
from actbench.training.runtime.distributed import abandon_sharded_passes
from actbench.training.runtime.gradient_check import disagreement, snapshot, take_reference
from actbench.training.runtime.hardware import Hardware, compiler_error
from actbench.training.runtime.machine import is_out_of_memory

Passes = Callable[[], object]  # forward and backward passes, which leave their gradients in the model


class CompilerGuard:
    """Runs the forward and backward passes. If `hardware` enables compilation, they are compiled until that fails.

    `key` is the setting that turns compilation on, as error messages name it.
    """

    def __init__(self, module: RecipeModule, fabric: Fabric, hardware: Hardware, key: str):
        self.module, self.fabric, self.key = module, fabric, key
        self.hardware = hardware  # the settings at the start of training
        # DDP needs a new wrapper after a discarded pass.
        self.wrapped = fabric.setup_module(module, move_to_device=False)
        self.has_failed = False
        self.n_compilations = 0  # rises in each step that compiles a graph, checks one, or fails to compile
        self._checked_graph: object = None  # the last graph whose compiled gradient was checked

    @property
    def is_compiling(self) -> bool:
        return self.hardware.compiled and not self.has_failed

    def compile(self, compile_model: Callable[[], object]) -> None:
        """Calls `compile_model` if the run is compiled. torch.compile is lazy, so most of the work happens later."""
        if self.is_compiling:
            try:
                compile_model()
            except Exception as error:
                self._stop_compiling(compiler_error(error))

    def run_step(self, passes: Passes, graph: object, step: int) -> None:
        """Runs a step's passes. `graph` identifies the compiled graph, and a new graph has its gradient checked."""
        if not self.is_compiling or graph == self._checked_graph:
            self.run(passes)
            return
        self.n_compilations += 1
        if self._check_gradient(passes, step):
            self._checked_graph = graph

    def run(self, passes: Passes) -> None:
        """Runs the passes. If they fail when compiled, repeats them in eager mode and stays in eager mode.

        Any pass may trigger compilation, including the backward pass, and the exception can have any type. A failure is
        attributed to the compiler if the same passes succeed in eager mode.
        """
        reason = None
        if self.is_compiling:
            n_losses = len(self.module.losses)
            try:
                passes()
                return
            except Exception as error:
                if isinstance(error, ActbenchError) or is_out_of_memory(error):
                    raise
                if not self.module.world.all_arrive():  # the other processes are still inside the step
                    raise
                reason = compiler_error(error)
            self.discard_passes(n_losses, reason)
        with torch.compiler.set_stance("force_eager"):
            passes()
        if reason is not None:
            self._stop_compiling(reason)

    def _check_gradient(self, passes: Passes, step: int) -> bool:
        """Runs the passes without the compiler and then with it. If their gradients differ, stops compiling.

        Returns False if the next step must be checked too.
        """
        model, world = self.module.model, self.module.world
        n_losses = len(self.module.losses)
        restore_model = snapshot(model)
        reference = take_reference(model, passes, self.fabric.device)
        self._forget_passes(n_losses)
        restore_model()
        if self.hardware.device == "cuda":  # the run's peak memory should not include the eager pass
            torch.cuda.reset_peak_memory_stats()

        self.run(passes)
        if self.has_failed:
            return True
        if reason := disagreement(model, reference, self.hardware.precision, world):
            self._forget_passes(n_losses)
            restore_model()
            self.fall_back(f"{reason} (torch {torch.__version__})")
            self.run(passes)
        # A zero-initialised projection blocks the gradient of everything before it until its first update.
        return step > 0 or not any(world.all_gather(reference.has_zeros))

    def discard_passes(self, n_losses: int, reason: str) -> None:
        """Undoes passes that ended in an error. `n_losses` is the length of `module.losses` before them."""
        if self.hardware.strategy == "fsdp" and not abandon_sharded_passes(self.module.model):
            raise self._cannot_compile(reason)
        self._forget_passes(n_losses)

    def _forget_passes(self, n_losses: int) -> None:
        if self.hardware.strategy == "ddp":  # DDP's wrapper would wait for missing gradients, or regroup its buckets
            del self.wrapped
            gc.collect()
            self.wrapped = self.fabric.setup_module(self.module, move_to_device=False)
        self.module.model.zero_grad()
        take_decisions(self.module.model)  # the routing decisions of a failed pass would keep its tensors alive
        del self.module.losses[n_losses:]

    def _stop_compiling(self, reason: str) -> None:
        if self.module.recipe.hardware.compile == "always":
            raise self._cannot_compile(reason)
        self.fall_back(reason)

    def fall_back(self, reason: str) -> None:
        """Switches to eager mode. The precision is kept, so that the run stays comparable with a compiled run."""
        self.has_failed = True
        self.n_compilations += 1
        if self.module.world.is_rank_zero:
            log.warning(f"compiling failed, so training is uncompiled and takes up to twice as long: {reason}")

    def _cannot_compile(self, reason: str) -> BadInput:
        return BadInput(Problem(f"compiling failed: {reason}", key=self.key, hint="set it to never"))
