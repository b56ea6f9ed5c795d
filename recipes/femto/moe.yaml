# A mixture of experts that trains in about 10 seconds on a CPU core. It uses AdamW, like PolyCom.
# Unlike PolyCom, it has zero-init output projections and a recency bias, which make paired differences less noisy.
extends: gpt-quiet-adamw.yaml
name: moe-femto

model:
  d_ff: null
  moe: {experts: 4, top_k: 2, d_expert: 96, load_balance: 0.01, router_z: 0.001}  # both auxiliary losses as in OLMoE
budget: {steps: 300}
validation: {sequences: 1024, every_steps: 150}
