# A BERT that a CPU core trains in 20 seconds.
# Luck decides when it learns to attend to a token's neighbours, so compare activations in bert-local.yaml instead.
extends: ../pico/bert-short.yaml
name: bert-femto

tokenizer: {vocab_size: 512}
batch: {sequences: 32, length: 16}
budget: {steps: 1000}
optimizer: {lr: 3e-3}          # with GELU, it starts to learn sooner than at 6e-3 or 1.2e-2
validation: {sequences: 4096, every_steps: 500}
checkpoint: {every_steps: 1000}
hardware: {precision: fp32}
