# PolyCom's ablations (Zhuo et al. 2025, arXiv 2411.03884) at nano scale, three seeds each; the paper: one.
name: polycom-ablations
title: PolyCom's ablations at nano scale
about: >-
  PolyReLU and PolyNorm of order 2, 3 and 4; compositions of type I, powers of a function, and of type II, a function of
  powers; other inner functions; the L2 norm in the place of the root mean square; and coefficients that stay as they
  start. Three seeds each, on built-in text.
baseline: poly_norm            # of order 3, with the root mean square, learned

experiments:
  - recipe: ../../polycom/dense-nano-short.yaml
    axes:
      model.activation:
        - {name: poly_norm}
        - {name: poly_norm, order: 2}
        - {name: poly_norm, order: 4}
        - {name: poly_norm, norm: l2}              # the paper's Eq. 3
        - {name: polycom, kind: 1, inner: norm}    # type I of what poly_norm is type II of
        - {name: poly_relu}
        - {name: poly_relu, order: 2}
        - {name: poly_relu, order: 4}
        - {name: polycom, kind: 2, inner: relu}    # type II of what poly_relu is type I of
        - {name: polycom, kind: 2, inner: sigmoid}
        - {name: polycom, kind: 2, inner: silu}
        - {name: poly_prelu}
        - {name: poly_relu_norm}
      seed: [0, 1, 2]

  - recipe: ../../polycom/dense-nano-short.yaml       # fixed coefficients
    axes:
      model.activation.name: [poly_norm, poly_relu]
      optimizer.activation.frozen: [true]
      seed: [0, 1, 2]

  - recipe: ../../polycom/moe-nano-short.yaml         # one set of coefficients a layer, or one an expert
    axes:
      model.activation.name: [poly_norm]
      model.moe.activation_sharing: [layer, expert]
      seed: [0, 1, 2]
