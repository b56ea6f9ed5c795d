# Do the gains of the long runs of `actbench try` survive a better learning rate? 30 runs:
#   actbench study run lasting-rate --jobs 2
name: lasting-rate
title: Do the lasting gains hold at a lower learning rate?
about: >-
  The long runs of try train at 0.02, which was tuned on short runs. On one seed, GELU did better at 0.014 by as much as RAF
  gains over it. Here GELU, SwiGLU, RAF and PolyNorm train at 0.014, on six new seeds, and GELU at 0.02 too.
baseline: gelu

# Stated before the runs.
# 1. At 0.014, five tests are corrected together: three against GELU, and the two below.
# 2. GELU at 0.014 minus GELU at 0.02 is paired by seed, and tested alone.
# 3. The manual goes on recommending a function only if it is better than GELU at 0.014 too.
margin: 0.005
comparisons:
  - {activation: raf, against: swiglu}
  - {activation: poly_norm, against: swiglu}

experiments:
  - recipe: ../../femto/gpt-lasting.yaml
    axes:
      model.activation.name: [gelu, swiglu, raf, poly_norm]
      seed: &seeds [620, 621, 622, 623, 624, 625]
      name: [gpt-lasting-lower-rate]
      optimizer.lr: [1.4e-2]

  - recipe: ../../femto/gpt-lasting.yaml
    axes:
      seed: *seeds
