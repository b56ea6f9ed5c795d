# Do the differences of league-long.yaml hold with six layers and sequences of 256 tokens, on the same corpus?
#   actbench study run league-deep --jobs 2 --set 'corpus={source: files, files: [books]}'
name: league-deep
title: Do the ranking's differences hold with six layers and sequences of 256?
about: >-
  The GPT of league-long is trained with six layers instead of two, and on sequences of 256 tokens instead of 16. The
  activations are unscaled. Each has its own learning rate, tuned on a separate seed, and six new paired seeds.
baseline: gelu

# Stated before the runs. A difference needs p below 0.05 after Holm's correction for four tests: three functions against GELU,
# and the one below.
margin: 0.01
comparisons:
  - {activation: poly_norm, against: swiglu}

experiments:
  - recipe: ../../femto/gpt-deep.yaml
    axes:
      seed: [60, 61, 62, 63, 64, 65]
      model.activation.name: [gelu, swiglu, raf, poly_norm]
    grid:
      optimizer.lr: [3e-3, 6e-3, 1.2e-2]
