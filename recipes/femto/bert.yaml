# A BERT that trains in 20 seconds on a CPU core.
# The step at which it learns to attend to neighbouring tokens varies widely between seeds, so use bert-local.yaml to
# compare activations.
extends: ../pico/bert-short.yaml
name: bert-femto

tokenizer: {vocab_size: 512}
batch: {sequences: 32, length: 16}
budget: {steps: 1000}
optimizer: {lr: 3e-3}          # with GELU, the loss starts to fall sooner than at 6e-3 or 1.2e-2
validation: {sequences: 4096, every_steps: 500}
checkpoint: {every_steps: 1000}
hardware: {precision: fp32}
