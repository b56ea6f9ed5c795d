# exchange.yaml found RAF worth 1.118 times the tokens, and PolyNorm 1.129 times. So with 800 steps divided by that, each should
# end where GELU does after 800:
#   actbench study run exchange-check --jobs 2
# The budgets differ, so the report lists the losses but pairs none. docs/results/ has their differences by seed.
name: exchange-check
title: Do RAF and PolyNorm equal GELU when they train for as much less as they are said to be worth?
baseline: gelu

# Stated before the runs: the figure is right if the interval of the difference to GELU, paired by seed, includes zero.
experiments:
  - recipe: ../../femto/gpt.yaml
    axes:
      seed: &seeds [116, 117, 118, 119, 120, 121]

  - recipe: ../../femto/gpt.yaml
    axes:
      seed: *seeds
      model.activation.name: [raf]
      budget.steps: [715]

  - recipe: ../../femto/gpt.yaml
    axes:
      seed: *seeds
      model.activation.name: [poly_norm]
      budget.steps: [709]
