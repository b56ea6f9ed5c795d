# A GPT that copies from its context, and so scores above chance on SciQ and LAMBADA.
# It trains in three minutes on a CPU core. It was chosen with SwiGLU on seed 1290, from the nine runs in
# docs/results/record/copying-pilot.csv. Those runs were scored on LAMBADA without its first 4,000 items and, instead of
# SciQ, on 400 SQuAD questions with three wrong answers each.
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
