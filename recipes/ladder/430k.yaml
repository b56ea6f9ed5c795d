# The second model size of `actbench try --ladder`, and the largest for a CPU. femto/gpt-lasting is the first.
# Both train on 17 tokens per parameter. For this model, that is 1.4 epochs over the built-in corpus.
extends: ../femto/gpt-lasting.yaml
name: ladder-430k

model: {n_layers: 3, d_model: 96, d_ff: 384}
batch: {sequences: 20, length: 96}
budget: {steps: 3840}
optimizer: {lr: 1e-2}          # GELU does worse at half and at twice this learning rate
validation: {sequences: 1408, every_steps: 960}
checkpoint: {every_steps: 960}
