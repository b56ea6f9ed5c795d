# The largest model of `actbench try --ladder` in 0.8, with the depth, width and learning rate of Pythia-160M.
# We have not run it on a GPU.
extends: 35m.yaml
name: ladder-110m

model: {n_layers: 12, d_model: 768, n_heads: 12, d_ff: 3072}
corpus: {max_tokens: 1_920_000_000}
batch: {sequences: 128}
budget: {steps: 14300}
optimizer: {lr: 6e-4}
