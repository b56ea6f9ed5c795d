# The last rung of the ladder of short runs, with GPT-2 small's depth, width and length.
# It is made for a GPU, but has not run on one, and its rate is extrapolated.
extends: 4.yaml
name: ladder-5

model: {n_layers: 12, d_model: 768, n_heads: 12, d_ff: 3072}
corpus: {max_tokens: 1_750_000_000}
batch: {sequences: 256, length: 1024, accumulate: 8}
budget: {steps: 6500}
optimizer: {lr: 3.3e-3}
validation: {every_steps: 500}
