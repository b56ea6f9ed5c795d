# PolyCom's mixture of experts with 4 layers of width 256, on your own corpus.
# It takes two minutes on a GPU, or half an hour on two CPU cores.
extends: dense-mini.yaml
name: polycom-moe-mini

model:
  d_ff: null                   # the experts' width is moe.d_expert
  qk_norm: true                # OLMoE
  moe:
    experts: 16
    top_k: 4
    d_expert: 384              # 3/2 of swiglu's 256, as in the paper; a token's experts total 6 d_model, as in OLMoE
    load_balance: 0.01         # OLMoE
    router_z: 0.001            # OLMoE
