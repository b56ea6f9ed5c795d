# Can an early gain still fade when the short runs already have many tokens per parameter?
#   actbench study run raft-narrow --jobs 2
name: raft-narrow
title: Does RAF's gain in a narrow BERT persist?
about: >-
  The BERT of `make reproduce`, at half its width, is trained with GELU and with RAF for 1,300 steps and for four times
  as many: 30 and 120 tokens per parameter. All runs have a learning rate of 0.01, which was not tuned. The seeds differ
  from those of the pilot.
baseline: gelu

claims:                        # stated before the runs; each is tested separately
  - {text: RAF beats GELU after 1300 steps., activation: raf, model: bert-narrow}
  - {text: RAF beats GELU after 5200 steps., activation: raf, model: bert-narrow-long}

# One more test, also stated before the runs, and paired by seed: RAF's difference from GELU changes with training length.

experiments:
  - recipe: ../../femto/bert-findings.yaml
    axes:
      name: [bert-narrow]
      budget.steps: [1300]
      model.d_model: [32]
      model.d_ff: [128]
      optimizer.lr: [1e-2]
      seed: &seeds [1110, 1111, 1112, 1113, 1114, 1115]
      model.activation.name: [gelu, raf]

  - recipe: ../../femto/bert-findings.yaml
    axes:
      name: [bert-narrow-long]
      budget.steps: [5200]
      model.d_model: [32]
      model.d_ff: [128]
      optimizer.lr: [1e-2]
      seed: *seeds
      model.activation.name: [gelu, raf]
