"""Distributed training: connects the processes of one run, and replicates or shards the model across them.

All processes run the same code, but only the first writes the run's folder. With DDP, each process has the whole model.
With FSDP2, each process has a shard of every tensor except the activations' coefficients. FSDP gathers a block's
weights before the block runs, so an activation function sees all of a token's features.
"""

import contextlib
import logging
import math
import os
import re
import warnings
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist
from lightning.fabric import Fabric
from lightning.fabric.plugins.environments import LightningEnvironment, SLURMEnvironment
from lightning.fabric.strategies import DDPStrategy, ModelParallelStrategy, Strategy
from torch import Tensor, nn
from torch.distributed.fsdp import fully_shard
from torch.distributed.tensor import DTensor, distribute_tensor
from torch.nn.utils import clip_grads_with_norm_, get_total_norm

from actbench.config import Recipe
from actbench.config.placement import coefficient_settings, has_custom_block, slot_names
from actbench.errors import ActbenchError, BadInput, Problem
from actbench.nn.build import activation_parameters, activation_slots
from actbench.store.cuda import has_cuda
from actbench.training.runtime.hardware import Hardware

ARRIVAL = timedelta(minutes=2)  # how long to wait for the other processes, which may still be compiling


@dataclass(frozen=True)
class World:
    """This process's `rank` among `size` processes. `group` is a CPU group, so messages do not wait for the GPUs."""

    rank: int = 0
    size: int = 1
    group: Any = None

    @property
    def is_rank_zero(self) -> bool:
        """Whether this is the process that writes and prints."""
        return self.rank == 0

    def all_gather[T](self, value: T) -> list[T]:
        """The `value` of each process, by rank. Every process must call it."""
        values = [value] * self.size
        if self.size > 1:
            dist.all_gather_object(values, value, group=self.group)
        return values

    def all_arrive(self) -> bool:
        """Waits for the other processes to call this too, and returns whether they did so in time."""
        try:
            if self.size > 1:
                dist.monitored_barrier(self.group, ARRIVAL)
        except RuntimeError:
            return False
        return True

    def on_rank_zero[T](self, work: Callable[[], T]) -> T:
        """Calls `work` in the first process alone and returns its result in all.

        If `work` raises, the other processes exit silently with the same exit code.
        """
        result = None
        if self.is_rank_zero:
            try:
                result = work()
            except BaseException as error:
                self.all_gather((None, error.exit_code if isinstance(error, ActbenchError) else 1))
                raise
        result, code = self.all_gather((result, 0))[0]
        if code:
            raise SystemExit(code)
        return result  # type: ignore[return-value]

    def average(self, tensors: list[Tensor]) -> None:
        """Replaces each tensor by its mean over the processes."""
        if self.size > 1 and tensors:
            flat = torch.cat([tensor.flatten() for tensor in tensors])
            dist.all_reduce(flat)
            flat /= self.size
            for tensor, mean in zip(tensors, flat.split([tensor.numel() for tensor in tensors]), strict=True):
                tensor.copy_(mean.view_as(tensor))


def launch_variables(hardware: Hardware) -> dict[str, str]:
    """Returns torchrun's environment variables for this process, whether torchrun, srun or actbench started it.

    The result is empty if no launcher has started the run's other processes, as in the shell of
    `srun --ntasks=4 --pty bash`. Under srun, it is also empty for a single-process run: each task then trains alone.
    """
    env = os.environ
    if "LOCAL_WORLD_SIZE" in env:
        return dict(env)
    tasks = int(env.get("SLURM_STEP_NUM_TASKS", 1))  # the script of `sbatch --ntasks=2` is a single task itself
    if tasks == 1 or hardware.processes == 1 or "SLURM_PTY_PORT" in env:
        return {}
    per_node = re.fullmatch(r"(\d+)(\(x\d+\))?", env["SLURM_STEP_TASKS_PER_NODE"])
    variables = {
        "LOCAL_WORLD_SIZE": per_node[1] if per_node else "0",  # 0 if the nodes have different numbers of tasks
        "WORLD_SIZE": str(tasks),
        "GROUP_RANK": env["SLURM_NODEID"],
        "LOCAL_RANK": env["SLURM_LOCALID"],
    }
    if "MASTER_ADDR" not in env:
        first = SLURMEnvironment.resolve_root_node_address(env["SLURM_STEP_NODELIST"])
        is_single = env["SLURM_STEP_NUM_NODES"] == "1"  # Slurm's node name may not resolve
        port = 15000 + (int(env["SLURM_JOB_ID"]) + 1000 * int(env["SLURM_STEP_ID"])) % 10000
        variables |= {"MASTER_ADDR": "127.0.0.1" if is_single else first, "MASTER_PORT": str(port)}
    return variables


def is_main_process(hardware: Hardware) -> bool:
    """Whether this process trains alone or is the first of several."""
    variables = launch_variables(hardware)
    return not variables or variables["GROUP_RANK"] == variables["LOCAL_RANK"] == "0"


@contextlib.contextmanager
def connected(recipe: Recipe, hardware: Hardware) -> Iterator[tuple[Fabric, World]]:
    """Connects the run's processes. Raises BadInput if their number differs from the recipe's, or GPUs are missing."""
    variables = launch_variables(hardware)
    devices = int(variables.get("LOCAL_WORLD_SIZE", 1))
    size = int(variables.get("WORLD_SIZE", 1))
    if (devices, size) != (hardware.devices, hardware.processes):
        expected = f"{hardware.devices} devices on each of {hardware.nodes} nodes"
        message = f"the recipe asks for {expected}, {size} processes were started"
        raise BadInput(Problem(message, key="hardware.devices"))
    if size == 1:
        yield fabric_on(hardware), World()
        return
    if hardware.device == "cuda":
        gpus = torch.cuda.device_count()
        if devices > gpus:  # not checked in planning, which may run on a login node without GPUs
            raise BadInput(Problem(f"{devices} GPUs are needed, and this machine has {gpus}", key="hardware.devices"))
        torch.cuda.set_device(int(variables["LOCAL_RANK"]))
    os.environ.setdefault("OMP_NUM_THREADS", str(hardware.threads))
    os.environ.update(variables, NODE_RANK=variables["GROUP_RANK"])  # LightningEnvironment reads them
    fabric = fabric_on(hardware, _strategy(recipe, hardware))
    fabric.launch()
    yield fabric, World(fabric.global_rank, fabric.world_size, dist.new_group(backend="gloo"))
    dist.destroy_process_group()  # not after an error: it would wait for processes that may be gone


def fabric_on(hardware: Hardware, strategy: Strategy | None = None) -> Fabric:
    """Lightning Fabric on this hardware: in this process alone, or in several with a strategy.

    The cluster environment is explicit, because Fabric would treat any process in a Slurm job as distributed.
    """
    has_cuda()  # for its side effect: torch then ignores a GPU that does not work, which its optimisers would start
    for name in ("lightning.fabric", "lightning.pytorch"):
        logging.getLogger(name).setLevel(logging.ERROR)
    warnings.filterwarnings("ignore", module="lightning")
    topology = {"devices": 1} if strategy is None else {"devices": hardware.devices, "num_nodes": hardware.nodes}
    return Fabric(
        accelerator=hardware.device,
        precision="bf16-mixed" if hardware.precision == "bf16" else "32-true",
        strategy=strategy or "auto",
        plugins=[LightningEnvironment()],
        **topology,
    )


def _strategy(recipe: Recipe, hardware: Hardware) -> Strategy:
    if hardware.strategy == "fsdp":
        return ModelParallelStrategy(_shard, data_parallel_size=hardware.processes, tensor_parallel_size=1)
    # Some parameters get no gradient in some steps: BERT's pooler, and frozen coefficients.
    settings = coefficient_settings(recipe.optimizer, slot_names(recipe.model.family, recipe.model.n_layers)).values()
    unused = recipe.model.family == "bert" or any(slot.frozen or slot.unfreeze_after for slot in settings)
    unused = unused or has_custom_block(recipe.model)  # a user's block may have a layer that its options switch off
    return DDPStrategy(find_unused_parameters=unused, broadcast_buffers=False)


def _shard(module: nn.Module, mesh: Any) -> nn.Module:
    """Shards a RecipeModule's model block by block, but not the coefficients of its activations.

    The model is on the CPU. FSDP moves each block to the device just before sharding it, so the device never holds more
    than one unsharded block.
    """
    model: Any = module.model
    for activation in activation_slots(model).values():
        activation.to(mesh.device_type)
    coefficients = activation_parameters(model)
    for part in (*model.layers, model):
        fully_shard(part, mesh=mesh["data_parallel"], ignored_params=coefficients)
    return module


def abandon_sharded_passes(model: Any) -> bool:
    """Resets a sharded model after a pass has failed. Returns False if torch is too old to support that."""
    if not hasattr(model, "reset_iter_state"):
        return False
    model.reset_iter_state()
    for part in (*model.layers, model):  # the gathered weights may hold gradients that were not yet averaged
        part.unshard()
        part.zero_grad()
        part.reshard()
    return True


def average_unsharded_gradients(model: nn.Module, world: World) -> None:
    """Averages the gradients of unsharded parameters over the processes. FSDP averages only sharded gradients."""
    world.average([p.grad for p in model.parameters() if p.grad is not None and not isinstance(p.grad, DTensor)])


def clip_gradients(parameters: list[nn.Parameter], limit: float) -> Tensor:
    """Scales the gradients so that their total norm is at most `limit`. Returns the norm before clipping."""
    if parameters and all(parameter.grad is None for parameter in parameters):  # torch would return 0 on the CPU
        return local(parameters[0]).new_zeros(())
    parameters = [parameter for parameter in parameters if parameter.grad is not None]
    sharded = [p for p in parameters if isinstance(p.grad, DTensor)]
    if not sharded:
        return torch.nn.utils.clip_grad_norm_(parameters, limit)
    replicated = [p for p in parameters if not isinstance(p.grad, DTensor)]
    norm = get_total_norm([p.grad for p in sharded if p.grad is not None])
    norm = norm.full_tensor() if isinstance(norm, DTensor) else norm
    if replicated:
        norm = torch.hypot(norm, get_total_norm([p.grad for p in replicated if p.grad is not None]))
    if math.isfinite(limit):
        clip_grads_with_norm_(sharded, limit, norm)
        clip_grads_with_norm_(replicated, limit, norm)
    return norm


def gather(value: Any, keep: bool) -> Any:
    """Gathers every sharded tensor in nested dicts and lists onto the CPU. Every process must call it.

    With `keep=False`, each tensor is replaced by None, which saves memory in this process.
    """
    if isinstance(value, Tensor):
        tensor = value.full_tensor() if isinstance(value, DTensor) else value.detach()
        return tensor.cpu() if keep else None
    if isinstance(value, Mapping):
        return {key: gather(item, keep) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(gather(item, keep) for item in value)
    return value


def shard_like(tensor: Tensor, target: Any) -> Tensor:
    """Returns `tensor` sharded like `target`, or unchanged if `target` is not sharded or has a different shape."""
    if not isinstance(target, DTensor) or tensor.shape != target.shape:
        return tensor
    return distribute_tensor(
        tensor.to(target.to_local().device), target.device_mesh, target.placements, src_data_rank=None
    )


def local(tensor: Tensor) -> Tensor:
    """This process's shard of a tensor."""
    return tensor.to_local() if isinstance(tensor, DTensor) else tensor
