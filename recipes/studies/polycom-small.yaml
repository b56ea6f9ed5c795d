# PolyCom's comparison (Zhuo et al. 2025, arXiv 2411.03884) with 12 layers of width 768: dense models, mixtures of
# experts and ablations. Each run takes hours on a GPU.
# We have never run this study at its full size, and have no results for it.
name: polycom-small
title: PolyCom with 12 layers of width 768
about: >-
  Dense GPTs with every activation and ablation of the paper, and mixtures of experts with SwiGLU and PolyNorm, on three
  seeds each. The question is whether PolyNorm reaches a lower validation loss than SwiGLU; the paper reports a lower
  training loss. Three seeds give a ranking, but no verdict.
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
        - {name: polycom, kind: 1, inner: norm}    # type I counterpart of poly_norm, which is type II
        - {name: poly_relu, order: 2}
        - {name: poly_relu, order: 4}
        - {name: polycom, kind: 2, inner: relu}    # type II counterpart of poly_relu, which is type I
        - {name: polycom, kind: 2, inner: sigmoid}
        - {name: polycom, kind: 2, inner: silu}
        - {name: poly_prelu}
        - {name: poly_relu_norm}
      seed: [0, 1, 2]

  - recipe: ../polycom/dense-small.yaml            # frozen coefficients
    axes:
      model.activation.name: [poly_norm, poly_relu]
      optimizer.activation.frozen: [true]
      seed: [0, 1, 2]

  - recipe: ../polycom/moe-small.yaml
    axes:
      model.activation.name: [swiglu, poly_norm]
      seed: [0, 1, 2]

  - recipe: ../polycom/moe-small.yaml               # separate coefficients for each expert
    axes:
      model.activation.name: [poly_norm]
      model.moe.activation_sharing: [expert]
      seed: [0, 1, 2]
