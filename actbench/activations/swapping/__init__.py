"""Puts an activation into anybody's model: what `actbench.swap`, `parameter_groups` and `restore` do.

Begin with swap.py. It takes these steps, in this order:

    slots.py         finds the model's activations
    choosing.py      picks those of the feed-forward blocks; inline.py explains what to change if one has none
    observation.py   runs the sample, to learn which inputs each of them gets
    start.py         fits the new activation to the old one on those inputs
    scratch.py       or else, for a training from scratch, sees to it that the activation is as in `try`
    state.py         prepares it for training and saving, with coordinates.py (what learns) and record.py (what it is)
    ranks.py         gives every process of a distributed job the same start
    checks.py        watches the swapped model, with bypass.py, which raises if a block skips its activation

restoring.py goes the other way: from the records in a state dict to a model with the same activations.
patches.py keeps transformers and peft from loading a saved model without them.

From scratch, plain_blocks.py may first take the gates out of the blocks, and downstream.py observes what reaches their
second matrix.

value.py serves a gated function that is more than a function of the gate times the value.

Three files serve what comes after a swap: recomputing.py the backward pass, adapters.py peft, and sharding.py FSDP2.
"""
