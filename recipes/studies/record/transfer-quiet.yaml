# Does the GPT of `actbench try` predict what others measured at 17 M parameters? 210 runs:
#   actbench study run transfer-quiet --jobs 2
# docs/results/record/published-17M.csv has the published differences, and their source.
extends: transfer.yaml
name: transfer-quiet
title: Do the short runs of try predict short runs at 17 M parameters?
about: >-
  All 34 formulas that we took from vukrosic/parameter-golf (commit aa2ecae) are trained unscaled in the GPT of
  `actbench try`, and are compared with ReLU².

# Stated before the runs, which are made only once. docs/results/record/published-17M.csv names the 17 formulas that
# were available for choosing the GPT. The GPT is judged on the other 17, and each figure is also given for all 34.
# 1. Each formula gets the unscaled verdict of `try FORMULA --against relu2`: one test, with a margin of 0.01.
# 2. A published difference of 0.01 or more is a gain or a deficit. It is detected if the verdict is better or worse
#    accordingly.
# 3. Any other verdict of better or worse is a false alarm.
# 4. The error is the absolute difference between our mean and the published one. The sd is the square root of the mean
#    variance of the paired differences.
# The aims: an sd of 0.005, a median error of 0.008, six of the eight gains detected, and at most two false alarms.
experiments:
  - recipe: ../../femto/gpt-quiet.yaml
    axes:
      seed: [300, 301, 302, 303, 304, 305]
      model.activation:
        - {name: relu2}
        - {name: gelu}
        - {name: relu}
        - {name: silu}
        - {name: swiglu}
        - {name: reglu}
        - {name: leaky_relu2, slope: 0.01}
        - {name: leaky_relu2, slope: 0.1}
        - {name: leaky_relu2, slope: 0.3}
        - {name: leaky_relu2, slope: 0.5}
        - {name: "actbench.experiments.formulas:relu_power_15"}
        - {name: "actbench.experiments.formulas:silu2"}
        - {name: "actbench.experiments.formulas:relu_gelu2"}
        - {name: "actbench.experiments.formulas:relu_silu2"}
        - {name: "actbench.experiments.formulas:square"}
        - {name: "actbench.experiments.formulas:softplus2"}
        - {name: "actbench.experiments.formulas:softplus2", beta: 10.0}
        - {name: "actbench.experiments.formulas:softplus2", beta: 50.0}
        - {name: "actbench.experiments.formulas:centred_softplus2"}
        - {name: "actbench.experiments.formulas:elu2"}
        - {name: "actbench.experiments.formulas:selu2"}
        - {name: "actbench.experiments.formulas:hardshrink2"}
        - {name: "actbench.experiments.formulas:softshrink2"}
        - {name: "actbench.experiments.formulas:shifted_relu2"}
        - {name: "actbench.experiments.formulas:shifted_relu2", shift: -0.5}
        - {name: "actbench.experiments.formulas:threshold2"}
        - {name: "actbench.experiments.formulas:square_half_gradient"}
        - {name: "actbench.experiments.formulas:relu2_linear"}
        - {name: "actbench.experiments.formulas:relu2_sigmoid"}
        - {name: "actbench.experiments.formulas:relu2_sigmoid", floor: 0.3}
        - {name: "actbench.experiments.formulas:relu2_sigmoid", floor: 0.7}
        - {name: "actbench.experiments.formulas:relu2_silu"}
        - {name: "actbench.experiments.formulas:relu2_softplus"}
        - {name: "actbench.experiments.formulas:relu_sigmoid2"}
        - {name: "actbench.experiments.formulas:swiglu2"}
