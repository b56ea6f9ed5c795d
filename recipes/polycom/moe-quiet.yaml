# dense-quiet.yaml as a mixture of experts. A token's two experts together are as wide as the dense block.
extends: dense-quiet.yaml
name: polycom-moe-quiet

model:
  d_ff: null
  moe: {experts: 8, top_k: 2, d_expert: 192, load_balance: 0.01, router_z: 0.001}  # both auxiliary losses as in OLMoE
optimizer: {lr: 4e-3}          # between 3e-3 and 6e-3, which gave SwiGLU nearly the same loss
