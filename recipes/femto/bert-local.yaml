# A BERT that a CPU core trains in half a minute. Its attention starts local, which RAFT's does not.
# It was chosen on seeds 10 to 13: of three pairs of batch size and rate, it gave GELU the lowest loss, and RAF's
# differences to GELU the smallest spread.
extends: bert.yaml
name: bert-femto-local

model: {attention_start: local}
batch: {sequences: 64}
budget: {steps: 600}
optimizer: {lr: 6e-3}
validation: {every_steps: 200}
checkpoint: {every_steps: 600}
