# PolyCom's dense comparison (Zhuo et al. 2025, arXiv 2411.03884) at nano scale: GPTs that differ in activation.
# The paper: 1B parameters, one seed each; here the claim is tested on six seeds.
# We have never run this study at its full size, and have no results for it.
name: polycom-dense
title: PolyCom at nano scale, dense
about: >-
  LLaMA-style GPTs with SwiGLU, GELU, ReLU, ReLU², PolyReLU and PolyNorm are matched in parameters, trained on the
  built-in corpus with six seeds each, and evaluated on all held-out documents.
baseline: swiglu
comparisons:                   # PolyReLU against the ReLU that it is built from, and PolyNorm against the best single function
  - {activation: poly_relu, against: relu}
  - {activation: poly_norm, against: gelu}

claim:                         # the paper: a lower training loss than SwiGLU's
  text: A decoder with PolyNorm reaches a lower validation loss than with SwiGLU.
  activation: poly_norm
  model: polycom-dense-nano

experiments:
  - recipe: ../../polycom/dense-nano.yaml
    axes:
      model.activation.name: [swiglu, gelu, relu, relu2, poly_relu, poly_norm]
      seed: [0, 1, 2, 3, 4, 5]
    follow_ups:
      - eval: perplexity
