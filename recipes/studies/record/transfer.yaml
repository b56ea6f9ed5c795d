# Does femto/gpt predict what others measured at 17 M parameters? 210 runs:
#   actbench study run transfer --jobs 2
# docs/results/record/published-17M.csv has the published differences, and their source.
name: transfer
title: Does femto/gpt predict short runs at 17 M parameters?
about: >-
  All 34 formulas that we took from vukrosic/parameter-golf (commit aa2ecae) are trained unscaled in femto/gpt, with its
  recipe unchanged, and are compared with ReLU².
baseline: relu2

# How agreement is counted, stated before the runs:
# 1. A formula counts in the comparison of signs if its published difference from ReLU² after 500 steps is at least
#    0.01 nats, which is twice the noise there. That leaves 15 formulas. A formula agrees if the mean of our six paired
#    differences has the same sign, whether or not that mean is significant.
# 2. Spearman's rank correlation is taken over all 34.
# 3. A formula with a diverged run counts as worse than ReLU², and is ranked last.
# Thirteen of the 15 were trained in a pilot with two other seeds, which changed nothing in the recipe.
experiments:
  - recipe: ../../femto/gpt.yaml
    axes:
      seed: [100, 101, 102, 103, 104, 105]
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
