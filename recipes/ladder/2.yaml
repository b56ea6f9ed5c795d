# The second model size in the scaling ladder of short runs. femto/gpt-quiet is the first.
# Depth, width, sequence length and tokens grow together. All sizes have the same vocabulary size, so that their losses
# per token on one corpus are comparable.
extends: ../femto/gpt-quiet.yaml
name: ladder-2

model: {n_layers: 3, d_model: 96, d_ff: 384}
batch: {sequences: 20, length: 96}
budget: {steps: 540}
optimizer: {lr: 2e-2}          # between 1.4e-2 and 2.8e-2, which gave GELU nearly the same loss
validation: {sequences: 768, every_steps: 270}
checkpoint: {every_steps: 270}
