# A decoder that copies from its context, and so scores above chance on SciQ and LAMBADA. A CPU core trains it in
# three minutes. It was chosen with SwiGLU on seed 1290, by the nine runs of docs/results/record/copying-pilot.csv. They were scored on
# LAMBADA after its first 4,000 items and, in the place of SciQ, on 400 questions of SQuAD with three wrong answers each.
extends: gpt.yaml
name: gpt-copying

model:
  d_model: 96
  n_heads: 3
  d_ff: 384
  activation: {name: swiglu}
  recency_bias: true
  copying_heads: 2
  init_outputs: zero

tokenizer: {vocab_size: 2048}
batch: {sequences: 4, length: 256, echo: 1.0}
budget: {steps: 1600}
optimizer: {lr: 5e-3}
schedule: {kind: linear, final_fraction: 0.0}
validation: {fraction: 0.1, sequences: 256, every_steps: 800}
checkpoint: {every_steps: 800}
hardware: {precision: fp32}
