# Do the gains of the long runs of `actbench try` survive a better learning rate? 30 runs:
#   actbench study run lasting-rate --jobs 2
name: lasting-rate
title: Do the long-run gains hold at a lower learning rate?
about: >-
  The long runs of try use a learning rate of 0.02, which was tuned on short runs. On one seed, lowering it to 0.014
  improved GELU by as much as RAF gains over GELU. Here GELU, SwiGLU, RAF and PolyNorm train at 0.014 on six new seeds,
  and GELU also trains at 0.02.
baseline: gelu

# Stated before the runs.
# 1. At 0.014, five tests are corrected together: three against GELU, and the two below.
# 2. GELU at 0.014 minus GELU at 0.02 is paired by seed, and tested separately.
# 3. The manual keeps recommending an activation only if it is better than GELU at 0.014 too.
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
