# exchange.yaml found RAF's gain equivalent to 1.118 times the training tokens, and PolyNorm's to 1.129 times. So after
# 800 steps divided by that factor, each should reach the loss that GELU has after 800 steps:
#   actbench study run exchange-check --jobs 2
# The budgets differ, so the report lists the losses but pairs none. docs/results/ has their differences by seed.
name: exchange-check
title: Do RAF and PolyNorm match GELU when their training is cut by their estimated gain in tokens?
baseline: gelu

# Stated before the runs: the estimate is right if the confidence interval of the difference from GELU, paired by seed,
# includes zero.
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
