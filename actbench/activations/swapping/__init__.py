"""Puts an activation into anybody's model: what `actbench.swap`, `parameter_groups` and `restore` do.

Begin with swap.py. It takes these steps, in this order:

    slots.py         finds the model's activations; inline.py explains what to change if it has none
    observation.py   runs the sample, to learn which inputs each of them gets
    start.py         fits the new activation to the old one on those inputs
    scratch.py       or else, for a training from scratch, sees to it that the activation is as in `try`
    state.py         prepares it for training and saving, with coordinates.py (what learns) and record.py (what it is)
    ranks.py         gives every process of a distributed job the same start
    checks.py        warns if the coefficients would not learn, or would not be saved; bypass.py if a block skips them

restoring.py goes the other way: from the records in a state dict to a model with the same activations.

From scratch, plain_blocks.py may first take the gates out of the blocks, and downstream.py observes what reaches their
second matrix.

value.py serves a gated function that is more than a function of the gate times the value.

Three files serve what comes after a swap: recomputing.py the backward pass, adapters.py peft, and sharding.py FSDP2.
"""
