# At 17 M parameters, x² leads ReLU² by 0.020 nats after 500 steps, by 0.005 after 2,000, and not at all after 6,000
# (vukrosic/parameter-golf, commit aa2ecae). Does the decoder of `actbench try` foresee that, at 4 and 12 times its steps?
#   actbench study run transfer-longer --jobs 2 --set 'corpus={source: files, files: [books]}'
# The longest runs read 4.9 M tokens, more than the built-in text has. docs/results.md says how to get the books.
name: transfer-longer
title: Does longer training show that the early lead of x² fades?
baseline: relu2

# Stated before the runs: the lead fades if the difference at 9,600 steps minus that at 800, paired by seed, is above
# zero by a two-sided t-test at 5 %. Each length has a whole schedule of its own.
experiments:
  - recipe: ../femto/gpt.yaml
    axes:
      seed: &seeds [100, 101, 102, 103, 104, 105]
      model.activation.name: &functions [relu2, "actbench.study.formulas:square"]

  - recipe: ../femto/gpt.yaml
    axes:
      seed: *seeds
      model.activation.name: *functions
      name: [gpt-femto-4x]
      budget.steps: [3200]
      validation.every_steps: [1200]
      checkpoint.every_steps: [3200]

  - recipe: ../femto/gpt.yaml
    axes:
      seed: *seeds
      model.activation.name: *functions
      name: [gpt-femto-12x]
      budget.steps: [9600]
      validation.every_steps: [3600]
      checkpoint.every_steps: [9600]
