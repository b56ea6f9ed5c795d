# A BERT that trains in half a minute on a CPU core.
# With short sequences and more masked tokens, it soon learns to attend to neighbouring tokens. With long sequences,
# that point varies so much between seeds that it hides the effect of the activation.
extends: bert.yaml
name: bert-short

model: {mask_fraction: 0.3}
batch: {sequences: 96, length: 16}
budget: {steps: 500}
optimizer: {lr: 6e-3}
validation: {sequences: 2048, every_steps: 125}
checkpoint: {every_steps: 500}
