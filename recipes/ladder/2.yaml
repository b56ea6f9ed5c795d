# The second rung of the ladder of short runs; femto/gpt-quiet is the first. Depth, width, length and tokens grow together.
# All rungs have one vocabulary size, so that on one text a nat per token is the same amount on each.
extends: ../femto/gpt-quiet.yaml
name: ladder-2

model: {n_layers: 3, d_model: 96, d_ff: 384}
batch: {sequences: 20, length: 96}
budget: {steps: 540}
optimizer: {lr: 2e-2}          # between 1.4e-2 and 2.8e-2, which gave GELU nearly the same loss
validation: {sequences: 768, every_steps: 270}
checkpoint: {every_steps: 270}
