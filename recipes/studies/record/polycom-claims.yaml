# PolyCom's claims on dense models, in a GPT for two CPU cores:
#   actbench study run polycom-claims --jobs 2 --set 'corpus={source: files, files: [books]}' --data zero-shot=eval
# docs/results/tests.csv has the results.
name: polycom-claims
title: Do PolyCom's claims hold in a small dense GPT?
about: >-
  GPTs of 0.43 M parameters are trained with AdamW. They have zero-init output projections and a recency bias, which are
  actbench's choices. As in the paper, all activations share one learning rate. It was tuned for SwiGLU, on another
  seed. ARC-Easy is the only zero-shot task that passed the check of the study polycom-instruments, and only narrowly.
baseline: swiglu
comparisons:
  - {activation: poly_relu, against: poly_relu (order=2)}
  - {activation: poly_relu, against: poly_relu (order=4)}

claims:                        # stated before the runs; each is tested separately
  - {text: PolyNorm reaches a lower loss than SwiGLU., activation: poly_norm}
  - {text: PolyReLU reaches a lower loss than SwiGLU., activation: poly_relu}
  - {text: PolyNorm scores higher than SwiGLU on ARC-Easy., activation: poly_norm, task: arc_easy}  # stated before any model was scored
  - {text: PolyReLU of order 3 reaches a lower loss than of order 2., activation: poly_relu, against: poly_relu (order=2)}
  # Order 3 is enough if order 4 is equivalent or worse. Stating a claim gives this comparison its own test.
  - {text: PolyReLU of order 3 reaches a lower loss than of order 4., activation: poly_relu, against: poly_relu (order=4)}

# Three more tests, also stated before the runs. Each is paired by seed, and tested separately.
# 1. SwiGLU needs more tokens than PolyNorm for the same loss: the confidence interval of that ratio is above 1.
# 2. PolyNorm's weights have a higher effective rank than SwiGLU's. Their matrices differ in shape, so each rank is
#    taken as a fraction of the rank of a random matrix of the same shape. A run's value is the mean over the up and
#    down projections of all layers.
# 3. The approximation error falls faster with PolyReLU than with ReLU. A seed's value is its mean slope over the three
#    targets.
exchange_rate: true
approximation:
  targets: [sine, runge, ripple]  # not the polynomials, which PolyReLU fits exactly
  activations: [relu, poly_relu]
  seeds: &seeds [500, 501, 502, 503, 504, 505]

experiments:
  - recipe: ../../polycom/dense-quiet.yaml
    axes:
      seed: *seeds
      model.activation.name: [swiglu, poly_norm]
    follow_ups:
      - {eval: zero-shot, tasks: [arc_easy]}
      - analyze: rank

  - recipe: ../../polycom/dense-quiet.yaml
    axes:
      seed: *seeds
      model.activation: [{name: poly_relu}, {name: poly_relu, order: 2}, {name: poly_relu, order: 4}]
