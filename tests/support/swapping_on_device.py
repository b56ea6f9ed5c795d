"""Swaps, trains, draws and restores a model on the simulated GPU. second_device.py runs it, with its DEVICE."""

import torch
from torch import nn

import actbench
from actbench.activations import available, get, whitening


def block():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 12), nn.GELU(), nn.Linear(12, 4))


def main(device):
    whitening.PROBES = 16  # for speed
    sample = torch.linspace(-3, 3, 32).view(8, 4)
    x = sample.to(device)
    for name in available():
        if get(name).gated:
            continue
        model = block().to(device)
        actbench.swap(model, name, sample=sample)
        model(x).square().mean().backward()
        torch.optim.AdamW(actbench.parameter_groups(model, lr=1e-2, activation_lr=1e-3)).step()
        state = model.state_dict()
        for inputs in (x, sample):
            restored = actbench.restore(block().to(inputs.device), state)
            restored.load_state_dict(state)
            torch.testing.assert_close(restored(inputs).cpu(), model(x).cpu())

    actbench.swap(model, "prelu", sample=x)
    actbench.swap(model, "raf", sample=x)  # is fitted to a function whose coefficients are on the device
    actbench.plot_activations(model, "swapped.svg", sample=x)
