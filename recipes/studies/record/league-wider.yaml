# The five activations with the lowest mean loss in the GPT of league.yaml, at twice the width. That file describes the
# corpus.
#   actbench study run league-wider --jobs 2
name: league-wider
title: Does the ranking hold in a wider GPT?
about: >-
  The five activations with the lowest mean loss in the GPT of the study league are trained beside GELU, at twice the
  width and on the same number of tokens.
baseline: gelu

experiments:
  - recipe: ../../nano/gpt.yaml
    axes:
      seed: [6, 7, 8, 9, 10, 11]  # not the seeds on which the five were selected
      model.activation.name: [gelu, poly_norm, rbf, swiglu, geglu, raf]
      name: [gpt-nano-256]
      model.d_model: [256]
      model.d_ff: [1024]
    grid:
      optimizer.lr: [2e-3, 3e-3, 4.5e-3]
