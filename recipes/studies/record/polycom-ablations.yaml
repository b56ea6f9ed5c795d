# PolyCom's ablations (Zhuo et al. 2025, arXiv 2411.03884) at nano scale, with three seeds each; the paper has one.
# We ran only 17 of its 51 runs.
name: polycom-ablations
title: PolyCom's ablations at nano scale
about: >-
  The study varies the order of PolyReLU and PolyNorm (2, 3 and 4), the type of composition (type I takes powers of a
  function, type II a function of powers) and the inner function. It also replaces the root mean square with the L2
  norm, and freezes the coefficients. Each variant has three seeds, on the built-in corpus.
baseline: poly_norm            # order 3, with the root mean square and trainable coefficients

experiments:
  - recipe: ../../polycom/dense-nano-short.yaml
    axes:
      model.activation:
        - {name: poly_norm}
        - {name: poly_norm, order: 2}
        - {name: poly_norm, order: 4}
        - {name: poly_norm, norm: l2}              # the paper's Eq. 3
        - {name: polycom, kind: 1, inner: norm}    # type I counterpart of poly_norm, which is type II
        - {name: poly_relu}
        - {name: poly_relu, order: 2}
        - {name: poly_relu, order: 4}
        - {name: polycom, kind: 2, inner: relu}    # type II counterpart of poly_relu, which is type I
        - {name: polycom, kind: 2, inner: sigmoid}
        - {name: polycom, kind: 2, inner: silu}
        - {name: poly_prelu}
        - {name: poly_relu_norm}
      seed: [0, 1, 2]

  - recipe: ../../polycom/dense-nano-short.yaml       # frozen coefficients
    axes:
      model.activation.name: [poly_norm, poly_relu]
      optimizer.activation.frozen: [true]
      seed: [0, 1, 2]

  - recipe: ../../polycom/moe-nano-short.yaml         # one set of coefficients per layer, or per expert
    axes:
      model.activation.name: [poly_norm]
      model.moe.activation_sharing: [layer, expert]
      seed: [0, 1, 2]
