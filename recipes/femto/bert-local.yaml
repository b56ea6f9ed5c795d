# A BERT that trains in half a minute on a CPU core. It uses local-attention init, which RAFT does not.
# It was chosen on seeds 10 to 13. Of three combinations of batch size and learning rate, this one gave GELU the lowest
# loss, and gave the differences between RAF and GELU the smallest spread.
extends: bert.yaml
name: bert-femto-local

model: {attention_start: local}
batch: {sequences: 64}
budget: {steps: 600}
optimizer: {lr: 6e-3}
validation: {every_steps: 200}
checkpoint: {every_steps: 600}
