# Five functions on the two rungs of `try --ladder` that a CPU can climb:
#   actbench study run ladder-lasting --jobs 2
# With --set optimizer.lr=2e-2, the second rung trains at the first one's rate, which is twice its own.
name: ladder-lasting
title: Which lasting differences hold from 0.16 to 0.43 M parameters?
about: >-
  GELU, ReLU², SwiGLU, RAF and PolyNorm are trained as written, with Muon, on 17 tokens a parameter. The first rung's runs
  are those of the study transfer-lasting.
baseline: gelu

# Stated before the runs. On each rung, six tests are corrected together: four against GELU, and the two below. Whether a
# difference to GELU changes between the rungs is paired by seed, and corrected for the four functions.
margin: 0.005
comparisons:
  - {activation: raf, against: swiglu}
  - {activation: poly_norm, against: swiglu}

experiments:
  - recipe: ../../femto/gpt-lasting.yaml
    axes: &axes
      model.activation.name: [gelu, relu2, swiglu, raf, poly_norm]
      seed: [600, 601, 602, 603, 604, 605]

  - recipe: ../../ladder/430k.yaml
    axes: *axes
