# Has the ranking of five activations settled after the long runs of `actbench try`?
#   actbench study run length-doubled --jobs 2
name: length-doubled
title: Has the ranking settled after 2,800 steps?
about: >-
  Five activations train for 2,800 steps, as in the study transfer-lasting, and for twice as many. The longer runs train
  for 1.6 epochs over the built-in corpus.
baseline: gelu
margin: 0.005

# Stated before the runs. The ranking has settled if none of the ten comparisons, each tested separately, is better at
# one length and worse at the other. The change in each difference from GELU is tested paired by seed, and corrected for
# the four activations.
experiments:
  - recipe: ../../femto/gpt-lasting.yaml
    axes:
      model.activation.name: &functions [gelu, relu2, swiglu, raf, poly_norm]
      seed: &seeds [600, 601, 602, 603, 604, 605]

  - recipe: ../../femto/gpt-lasting.yaml
    axes:
      name: [gpt-doubled]
      budget.steps: [5600]
      model.activation.name: *functions
      seed: *seeds
