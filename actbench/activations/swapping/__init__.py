"""Replaces the activations of any PyTorch model. Implements `actbench.swap`, `parameter_groups` and `restore`.

Start reading at swap.py, which calls the other modules in this order:

    slots.py         finds the model's activation sites ("slots")
    choosing.py      selects the sites in feed-forward blocks; inline.py suggests a fix if a block has no such site
    observation.py   runs the model on the sample batch and records each activation's inputs
    start.py         initialises the new activation by fitting it to the old one on those inputs
    scratch.py       for training from scratch, sets the activation up as in `try` instead of fitting it
    state.py         prepares the activation for training (coordinates.py) and for saving (record.py)
    ranks.py         gives every rank of a distributed job the same initial coefficients
    checks.py        adds run-time checks to the model; bypass.py raises if a block skips its activation

restoring.py rebuilds the swapped activations of a saved model from the records in its state dict.
patches.py prevents transformers and peft from silently loading a saved model without its swapped activations.

For training from scratch, plain_blocks.py can first convert gated blocks into ungated ones, and downstream.py checks
that the activation's output reaches the down projection unchanged.

value.py supports gated activations that are not of the form f(gate) * value.

After the swap, recomputing.py saves memory by activation checkpointing. adapters.py supports peft, and sharding.py
supports FSDP2.
read_only.py rejects writes to the coefficients.
"""
