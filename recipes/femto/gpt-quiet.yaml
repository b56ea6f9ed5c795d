# The first look of `actbench try`, which a CPU core trains in 20 seconds. docs/results.md says how it was chosen.
extends: gpt.yaml
name: gpt-quiet

model: {n_heads: 4, recency_bias: true, init_outputs: zero, tie_embeddings: false}
batch: {sequences: 32, length: 32}
budget: {steps: 400}
optimizer: {kind: muon, lr: 2e-2, muon_momentum: 0.8}
validation: {sequences: 2048, every_steps: 200}
