# The short runs of `actbench try`: 20 seconds each on a CPU core. docs/results.md says how the recipe was chosen.
extends: gpt.yaml
name: gpt-quiet

model: {n_heads: 4, recency_bias: true, init_outputs: zero, tie_embeddings: false}
batch: {sequences: 32, length: 32}
budget: {steps: 400}
optimizer: {kind: muon, lr: 2e-2, muon_momentum: 0.8}
validation: {sequences: 2048, every_steps: 200}
