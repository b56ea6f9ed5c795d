# The second rung of `actbench try --ladder`, and the last for a CPU; femto/gpt-lasting is the first.
# Every rung trains on 17 tokens a parameter. This one reads the built-in text twice for that.
extends: ../femto/gpt-lasting.yaml
name: ladder-430k

model: {n_layers: 3, d_model: 96, d_ff: 384}
batch: {sequences: 20, length: 96}
budget: {steps: 3840}
optimizer: {lr: 1e-2}          # GELU does worse at half and at twice this rate
validation: {sequences: 1408, every_steps: 960}
checkpoint: {every_steps: 960}
