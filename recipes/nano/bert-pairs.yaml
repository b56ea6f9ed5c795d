# The README's BERT: it pre-trains in minutes on a CPU, and then learns to compare two texts from 100 examples.
# docs/recipes.md says how it differs from BERT, and docs/results/raft.md says how it was chosen.
extends: bert-local.yaml
name: bert-pairs

model:
  n_layers: 2
  d_ff: 256
  norm_placement: pre
  attention_start: local_and_matching
  pooling: mean

tokenizer: {vocab_size: 2048}
batch: {sequences: 32, length: 32, echo: 1.0}  # with short sequences, it learns sooner to match repeated tokens
budget: {steps: 1200}
optimizer: {kind: muon, lr: 5e-3, muon_momentum: 0.9}
validation: {fraction: 0.05, sequences: 1024, every_steps: 400}
checkpoint: {every_steps: 400}
hardware: {compile: never}     # compiling would take longer than it saves

finetuning: {lr: 1e-3, length: 128, center_scores: true}
