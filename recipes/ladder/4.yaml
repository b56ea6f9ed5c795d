# The fourth model size in the scaling ladder of short runs.
# It is meant for a GPU, but we have not run it on one, and its learning rate is extrapolated.
extends: 3.yaml
name: ladder-4

model: {n_layers: 8, d_model: 384, n_heads: 6, d_ff: 1536}
corpus: {source: hub, dataset: HuggingFaceFW/fineweb-edu, subset: sample-10BT, max_tokens: 140_000_000}
batch: {sequences: 128, length: 512}
budget: {steps: 2000}
optimizer: {lr: 6.7e-3, muon_momentum: 0.95}   # lr scales as 1 / width; the usual momentum suits thousands of steps
validation: {fraction: 0.01, sequences: 2048, every_steps: 250}
checkpoint: {every_steps: 500}
hardware: {precision: bf16}
