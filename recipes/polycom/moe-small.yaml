# PolyCom's mixture of experts with 12 layers of width 768 and OLMoE's experts: about a day on one GPU.
# The size is our choice.
extends: dense-small.yaml
name: polycom-moe-small

model:
  d_ff: null                   # the experts' width is moe.d_expert
  qk_norm: true                # OLMoE
  init_std: 0.02               # OLMoE
  init_outputs: same           # OLMoE
  moe:
    experts: 64                # OLMoE
    top_k: 8                   # OLMoE
    d_expert: 576              # 3/2 of swiglu's 384, as in the paper; a token's experts total 6 d_model, as in OLMoE
    load_balance: 0.01         # OLMoE
    router_z: 0.001            # OLMoE
