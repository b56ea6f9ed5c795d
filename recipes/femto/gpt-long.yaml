# The GPT of our ranking: femto/gpt at 15 tokens per parameter, a minute on a CPU core.
# It needs a corpus of 6 MB to stay within one epoch. It was chosen on seeds 20 to 25, for its low cost and the small
# spread of its losses. Without QK-norm, GELU's loss at its best learning rate varied twice as much between seeds.
extends: gpt.yaml
name: gpt-long

model: {n_heads: 4, qk_norm: true}
batch: {sequences: 64}
budget: {steps: 1950}
optimizer: {lr: 1e-2}
validation: {fraction: 0.15, sequences: 8192, every_steps: 650}  # holds out two of our twenty books
checkpoint: {every_steps: 1950}
