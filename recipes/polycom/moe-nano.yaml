# PolyCom's mixture of experts, scaled down to some minutes on two CPU cores.
# It demonstrates the pipeline, and does not reproduce the paper's results.
extends: dense-nano.yaml
name: polycom-moe-nano

model:
  d_ff: null                   # the experts' width is moe.d_expert
  qk_norm: true                # OLMoE
  moe:
    experts: 16
    top_k: 4
    d_expert: 192              # 3/2 of swiglu's 128, as in the paper; a token's experts total 6 d_model, as in OLMoE
    load_balance: 0.01         # OLMoE
    router_z: 0.001            # OLMoE
