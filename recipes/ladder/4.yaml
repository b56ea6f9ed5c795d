# The fourth rung of the ladder of short runs. It is made for a GPU, but has not run on one, and its rate is extrapolated.
extends: 3.yaml
name: ladder-4

model: {n_layers: 8, d_model: 384, n_heads: 6, d_ff: 1536}
corpus: {source: hub, dataset: HuggingFaceFW/fineweb-edu, subset: sample-10BT, max_tokens: 140_000_000}
batch: {sequences: 128, length: 512}
budget: {steps: 2000}
optimizer: {lr: 6.7e-3, muon_momentum: 0.95}   # the rate falls as 1 / width; the usual momentum, for thousands of steps
validation: {fraction: 0.01, sequences: 2048, every_steps: 250}
checkpoint: {every_steps: 500}
hardware: {precision: bf16}
