# league.yaml one size up: the five with the lowest mean loss in its decoder, at twice the width. For the text see that file.
#   actbench study run league-wider --jobs 2
name: league-wider
title: Does the league's order hold in a wider decoder?
about: >-
  The five activations with the lowest mean loss in the league's decoder, beside GELU, at twice the width and on as many tokens.
baseline: gelu

experiments:
  - recipe: ../../nano/gpt.yaml
    axes:
      seed: [6, 7, 8, 9, 10, 11]  # not those by which the five were picked
      model.activation.name: [gelu, poly_norm, rbf, swiglu, geglu, raf]
      name: [gpt-nano-256]
      model.d_model: [256]
      model.d_ff: [1024]
    grid:
      optimizer.lr: [2e-3, 3e-3, 4.5e-3]
