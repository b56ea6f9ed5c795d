# Do many tokens a parameter rule out a head start?
#   actbench study run raft-narrow --jobs 2
name: raft-narrow
title: Does RAF's gain in a narrow BERT last?
about: >-
  The BERT of `make reproduce`, at half its width, is trained with GELU and with RAF for 1,300 steps and for four times as many:
  30 and 120 tokens a parameter. All runs have a rate of 0.01, which was not tuned. The seeds are not those of the pilot.
baseline: gelu

claims:                        # stated before the runs; each is tested alone
  - {text: RAF beats GELU after 1300 steps., activation: raf, model: bert-narrow}
  - {text: RAF beats GELU after 5200 steps., activation: raf, model: bert-narrow-long}

# One more test, stated before the runs too, and paired by seed: RAF's difference to GELU changes with the length.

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
