# PolyCom's mixture of experts (Zhuo et al. 2025, arXiv 2411.03884) at nano scale.
# The paper: SwiGLU and PolyNorm in OLMoE-1B-7B, one seed each; here the claim is tested on six seeds.
# We have never run this study at its full size, and have no results for it.
name: polycom-moe
title: PolyCom at nano scale, mixture of experts
about: >-
  Mixtures of 16 experts, with 4 active per token, are trained with SwiGLU, GELU, ReLU, ReLU², PolyReLU and PolyNorm.
  They are matched in parameters, trained on the built-in corpus with six seeds each, and evaluated on all held-out
  documents.
baseline: swiglu

claim:                         # the paper: a lower training loss than SwiGLU's
  text: A mixture of experts with PolyNorm reaches a lower validation loss than with SwiGLU.
  activation: poly_norm
  model: polycom-moe-nano

experiments:
  - recipe: ../../polycom/moe-nano.yaml
    axes:
      model.activation.name: [swiglu, gelu, relu, relu2, poly_relu, poly_norm]
      seed: [0, 1, 2, 3, 4, 5]
    follow_ups:
      - eval: perplexity
