# A mixture of experts that a CPU core trains in about 10 seconds. It has AdamW, as PolyCom has.
# Its attention prefers recent tokens and its output matrices start at zero. That start is ours, and makes pairs less noisy.
extends: gpt-quiet-adamw.yaml
name: moe-femto

model:
  d_ff: null
  moe: {experts: 4, top_k: 2, d_expert: 96, load_balance: 0.01, router_z: 0.001}  # the two losses as in OLMoE
budget: {steps: 300}
validation: {sequences: 1024, every_steps: 150}
