# Does the GPT of `actbench try` come closer to published long runs if it trains seven times as long?
#   actbench study run length --jobs 2
# docs/results.md has the result, and the sources of the published differences.
name: length
title: How long must the GPT of try train?
about: >-
  Eleven unscaled activations are trained for 2,800 steps and for 400. A pilot on seeds 20 and 21, and on another
  corpus, suggested that length, and these seeds check it. They are too few for a verdict on any single activation.
baseline: relu2
margin: 0.005
comparisons:
  - {activation: poly_norm, against: swiglu}
  - {activation: xielu, against: swiglu}

# Stated before the runs. An error is the absolute difference between our mean and the published one. We keep the length if:
# 1. On the eight fixed functions, against ReLU², the mean error after 2,800 steps is below that of guessing no difference,
#    and below half of that after 400 steps.
# 2. Bilinear and SwiGLU against ReLU², and PolyNorm and xIELU against SwiGLU, each have a smaller error after 2,800 steps.
# Otherwise, `try` uses femto/gpt-long.
experiments:
  - recipe: ../../femto/gpt-lasting.yaml
    axes: &axes
      seed: [0, 1, 2]
      model.activation:
        - {name: relu2}
        - {name: swiglu}
        - {name: bilinear}
        - {name: poly_norm}
        - {name: xielu}
        - {name: gelu}
        - {name: relu}
        - {name: silu}
        - {name: reglu}
        - {name: leaky_relu2, slope: 0.5}
        - {name: "actbench.experiments.formulas:square"}

  - recipe: ../../femto/gpt-quiet.yaml
    axes: *axes
