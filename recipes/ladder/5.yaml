# The largest model in the scaling ladder of short runs, with GPT-2 small's depth, width and sequence length.
# It is meant for a GPU, but we have not run it on one, and its learning rate is extrapolated.
extends: 4.yaml
name: ladder-5

model: {n_layers: 12, d_model: 768, n_heads: 12, d_ff: 3072}
corpus: {max_tokens: 1_750_000_000}
batch: {sequences: 256, length: 1024, accumulate: 8}
budget: {steps: 6500}
optimizer: {lr: 3.3e-3}
validation: {every_steps: 500}
