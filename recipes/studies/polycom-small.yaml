# PolyCom's comparison (Zhuo et al. 2025, arXiv 2411.03884) at 12 x 768: dense, experts and ablations; GPU hours.
# We have never run this study at its full size, and have no results of it.
name: polycom-small
title: PolyCom at 12 x 768
about: >-
  Dense decoders with every activation of the paper and its ablations, and mixtures of experts with SwiGLU and PolyNorm,
  three seeds each. Asked is whether PolyNorm reaches a lower validation loss than SwiGLU, as in the paper its training loss is
  lower; three seeds give an order, and no verdict.
baseline: swiglu

experiments:
  - recipe: ../polycom/dense-small.yaml
    axes:
      model.activation:
        - {name: swiglu}
        - {name: gelu}
        - {name: relu}
        - {name: relu2}
        - {name: poly_relu}
        - {name: poly_norm}
        - {name: poly_norm, order: 2}
        - {name: poly_norm, order: 4}
        - {name: poly_norm, norm: l2}              # the paper's Eq. 3
        - {name: polycom, kind: 1, inner: norm}    # type I of what poly_norm is type II of
        - {name: poly_relu, order: 2}
        - {name: poly_relu, order: 4}
        - {name: polycom, kind: 2, inner: relu}    # type II of what poly_relu is type I of
        - {name: polycom, kind: 2, inner: sigmoid}
        - {name: polycom, kind: 2, inner: silu}
        - {name: poly_prelu}
        - {name: poly_relu_norm}
      seed: [0, 1, 2]

  - recipe: ../polycom/dense-small.yaml            # fixed coefficients
    axes:
      model.activation.name: [poly_norm, poly_relu]
      optimizer.activation.frozen: [true]
      seed: [0, 1, 2]

  - recipe: ../polycom/moe-small.yaml
    axes:
      model.activation.name: [swiglu, poly_norm]
      seed: [0, 1, 2]

  - recipe: ../polycom/moe-small.yaml               # coefficients of each expert's own
    axes:
      model.activation.name: [poly_norm]
      model.moe.activation_sharing: [expert]
      seed: [0, 1, 2]
