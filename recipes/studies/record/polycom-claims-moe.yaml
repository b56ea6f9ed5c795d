# PolyCom's claim on mixtures of experts, in a model for two CPU cores:
#   actbench study run polycom-claims-moe --jobs 2 --set 'corpus={source: files, files: [books]}'
# docs/results/tests.csv has the result.
name: polycom-claims-moe
title: Does PolyNorm beat SwiGLU in a small mixture of experts?
about: >-
  Mixtures of eight experts, with two active per token, are trained with AdamW. They have zero-init output projections
  and a recency bias, which are actbench's choices. As in the paper, both activations share one learning rate. It was
  tuned for SwiGLU, on another seed.
baseline: swiglu

claim:                         # stated before the runs; the paper trains no mixture with PolyReLU
  text: PolyNorm reaches a lower loss than SwiGLU.
  activation: poly_norm

experiments:
  - recipe: ../../polycom/moe-quiet.yaml
    axes:
      seed: [500, 501, 502, 503, 504, 505]
      model.activation.name: [swiglu, poly_norm]
