# A BERT that trains in half a minute on a CPU core. With short sequences and more masked tokens it soon learns to attend
# to a token's neighbours; with long ones, luck decides when, and hides what the activation does.
extends: bert.yaml
name: bert-short

model: {mask_fraction: 0.3}
batch: {sequences: 96, length: 16}
budget: {steps: 500}
optimizer: {lr: 6e-3}
validation: {sequences: 2048, every_steps: 125}
checkpoint: {every_steps: 500}
