# Has the order of five functions settled after the long runs of `actbench try`?
#   actbench study run length-doubled --jobs 2
name: length-doubled
title: Has the order settled after 2,800 steps?
about: >-
  Five functions train for 2,800 steps, as in the study transfer-lasting, and for twice as many. The longer runs make 1.6
  passes over the built-in text.
baseline: gelu
margin: 0.005

# Stated before the runs. The order has settled if none of the ten pairs is better at one length and worse at the other, each
# tested alone. How each difference to GELU changes is paired by seed, and corrected for the four functions.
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
