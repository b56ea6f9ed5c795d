# Ranks GELU and 31 other built-in activations, unscaled and scale-matched, at 15 tokens per parameter: about 550 runs.
#   actbench study run league-long --jobs 2 --set 'corpus={source: files, files: [books]}'
# --only NAME trains one activation and GELU. docs/results.md says how to get the books. Without --set, the built-in
# corpus is used.
name: league-long
title: Which activation should I use, once scale and learning rate are accounted for?
about: >-
  A small GPT is trained with GELU and 31 other activations, each both unscaled and scale-matched to GELU. Each has its
  own learning rate, tuned on a separate seed, and six paired seeds.
baseline: gelu

# Stated before the runs. A difference needs p below 0.05 after Holm's correction, with one family of comparisons for
# each scale. Each claim is about the unscaled activation, and is tested separately.
margin: 0.01                   # as stated before its runs; the default is 0.005
claims:
  - {text: "RAFT: RAF reaches a lower validation loss than GELU.", activation: raf}
  - {text: "PolyCom: PolyReLU reaches a lower validation loss than GELU.", activation: poly_relu}
  - {text: "PolyCom: PolyNorm reaches a lower validation loss than GELU.", activation: poly_norm}
  - {text: "Shazeer 2020: SwiGLU reaches a lower validation loss than GELU.", activation: swiglu}
  - {text: "Primer: ReLU² reaches a lower validation loss than GELU.", activation: relu2}
comparisons:                   # PolyCom reports that the first two beat SwiGLU; Primer (So et al. 2021), that the third matches or beats it
  - {activation: poly_norm, against: swiglu}
  - {activation: poly_relu, against: swiglu}
  - {activation: relu2, against: swiglu}

experiments:
  - recipe: ../femto/gpt-long.yaml
    axes:
      model.activation.name: [gelu, raf, rbf]  # these have GELU's scale at initialisation
      seed: &seeds [40, 41, 42, 43, 44, 45]
    grid: &rates
      optimizer.lr: [5e-3, 1e-2, 2e-2]

  - recipe: ../femto/gpt-long.yaml
    axes:
      model.activation.name: [
        swiglu, relu2, poly_relu, poly_norm, relu, silu, geglu, reglu, bilinear, glu, clamped_swiglu, xielu, swish_beta,
        mish, leaky_relu, leaky_relu2, prelu, srelu, elu, selu, softplus, poly_norm_glu, polycom, poly_prelu, poly_relu_norm,
        apl, splash, tanh, sigmoid]
      model.activation_scale: [as_written, matched]
      seed: *seeds
    grid: *rates
