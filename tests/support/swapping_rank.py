"""One of two processes that swap, train, save and load a model: `python -m support.swapping_rank RANK FOLDER`."""

import copy
import sys
import warnings
from datetime import timedelta

import torch
from torch import distributed, nn
from torch.distributed import checkpoint
from torch.distributed.checkpoint.state_dict import StateDictOptions, get_model_state_dict, set_model_state_dict
from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard
from torch.nn.parallel import DistributedDataParallel

import actbench
from actbench.activations.swapping import ranks

X = torch.linspace(-20, 20, 64).view(16, 4)


def block():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 12), nn.SiLU(), nn.Linear(12, 4))


def swapped(sample):
    model = block()
    actbench.swap(model, "raf", sample=sample)
    return model


def sharded(model, **options):
    return fully_shard(model, mesh=distributed.init_device_mesh("cpu", (2,)), **options)


def step(model, x=X):
    optimizer = torch.optim.AdamW(actbench.parameter_groups(model, lr=1e-2, activation_lr=1e-3))
    (model(x) + model(-x)).square().mean().backward()
    optimizer.step()
    return model


def on_both_ranks(value):
    values = [None, None]
    distributed.all_gather_object(values, value)
    return values


def check_different_samples(sample, swapped_early):
    with warnings.catch_warnings(record=True) as said:
        model = swapped(sample)
    assert any(on_both_ranks(any("different samples" in str(each.message) for each in said)))
    assert torch.equal(*on_both_ranks(model(X).detach()))

    assert len(set(on_both_ranks(swapped_early[1].range))) == 2
    assert torch.equal(*on_both_ranks(step(DistributedDataParallel(swapped_early))(X).detach()))


def check_checkpoints(wrap, folder):
    model = step(wrap(swapped(X)))
    checkpoint.save(get_model_state_dict(model), checkpoint_id=folder)
    resumed = wrap(swapped(X / 30))
    state = get_model_state_dict(resumed)
    checkpoint.load(state, checkpoint_id=folder)
    set_model_state_dict(resumed, state)

    whole = get_model_state_dict(model, options=StateDictOptions(full_state_dict=True))
    restored = actbench.restore(block(), whole)
    restored.load_state_dict(whole)

    from_rank_0 = wrap(swapped(X / 30))
    options = StateDictOptions(full_state_dict=True, broadcast_from_rank0=True)
    set_model_state_dict(from_rank_0, {} if distributed.get_rank() else whole, options=options)
    with torch.no_grad():
        for loaded in (resumed, restored, from_rank_0):
            assert torch.equal(loaded(X), model(X))


def check_meta_device():
    on_meta, on_cpu = block().to("meta"), block()
    for model in (on_meta, on_cpu):
        actbench.swap(model, "raf")
    with torch.no_grad():
        state = get_model_state_dict(
            sharded(on_meta).to_empty(device="cpu"), options=StateDictOptions(full_state_dict=True)
        )
    assert all(torch.equal(state[f"1.{key}"], value) for key, value in on_cpu[1].state_dict().items())


def check_bf16():
    """The coefficients learn in fp32, unless they are sharded together with weights that trained in 16 bits."""
    original = block().bfloat16()
    actbench.swap(original, "poly_prelu", fit=False)  # five coefficients, so the shards are uneven
    together, apart, frozen, mixed = (copy.deepcopy(original) for _ in range(4))
    sharded(apart[1])
    for linear in frozen[::2]:
        linear.requires_grad_(False)
    restored = actbench.restore(block().bfloat16(), original.state_dict())
    with warnings.catch_warnings(record=True) as said:
        in_bf16 = [sharded(together), sharded(restored)]
    assert "trained in 16 bits" in str(said[0].message)
    in_fp32 = [sharded(apart), sharded(frozen), sharded(mixed.float(), mp_policy=MixedPrecisionPolicy(torch.bfloat16))]

    x = X.bfloat16() / 10
    start = original[1].weight
    change = step(original, x)[1].weight - start
    for model in (*in_bf16, *in_fp32):
        state = get_model_state_dict(step(model, x), options=StateDictOptions(full_state_dict=True))
        assert state["1.swap_coordinates.offset"].dtype == (torch.bfloat16 if model in in_bf16 else torch.float32)
        assert (actbench.restore(block(), state)[1].weight - start - change).norm() < 0.02 * change.norm()


def main(rank, folder):
    ranks.CHUNK = 1000  # so that a small activation takes several
    sample = X if rank else X / 30
    swapped_early = swapped(sample)
    distributed.init_process_group("gloo", f"file://{folder}/store", timedelta(seconds=120), world_size=2, rank=rank)
    if rank:
        actbench.swap(block(), "prelu", sample=X)  # waits for nobody
    check_different_samples(sample, swapped_early)
    check_checkpoints(sharded, f"{folder}/sharded")
    check_checkpoints(DistributedDataParallel, f"{folder}/replicated")
    check_meta_device()
    check_bf16()
    distributed.barrier()
    distributed.destroy_process_group()


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])
