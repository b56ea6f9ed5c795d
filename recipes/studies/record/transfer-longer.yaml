# At 17 M parameters, x² beats ReLU² by 0.020 nats after 500 steps, and by only 0.005 after four times as many
# (vukrosic/parameter-golf, commit aa2ecae). Does femto/gpt predict that?
#   actbench study run transfer-longer --jobs 2
name: transfer-longer
title: Does longer training show that the early gain of x² fades?
baseline: relu2

# Stated before the runs: the gain fades if the difference after 3,200 steps minus that after 800, paired by seed, is
# above zero by a two-sided t-test at 5%. Each length has its own complete learning-rate schedule. The short runs are
# shared with transfer.yaml.
experiments:
  - recipe: ../../femto/gpt.yaml
    axes:
      seed: &seeds [100, 101, 102, 103, 104, 105]
      model.activation.name: &functions [relu2, "actbench.experiments.formulas:square"]

  - recipe: ../../femto/gpt.yaml
    axes:
      seed: *seeds
      model.activation.name: *functions
      name: [gpt-femto-longer]
      budget.steps: [3200]
      validation.every_steps: [1200]
      checkpoint.every_steps: [3200]
