# Should the learning rate of RAF's coefficients decay in raft-sizes? 14 runs, on that study's tuning seed.
#   actbench study run raft-sizes-decay --jobs 2 --set hardware.precision=bf16
name: raft-sizes-decay
title: A constant or a decaying learning rate for RAF's coefficients
about: >-
  The two smaller BERTs of raft-sizes train with both schedules, at three learning rates of the weights. The schedule with
  the lower sum of the two models' best losses is chosen. The seed serves only for that choice.
baseline: raf

# The constant learning rate is chosen, as in the paper. Its best loss is 0.007 nats lower in the smaller model, and 0.003
# higher in the larger one. One seed cannot distinguish either difference from zero.

experiments:
  - recipe: ../../nano/bert-sizes.yaml
    axes:
      name, model.d_model, model.d_ff, budget.steps:
        - [bert-0.14m, 48, 192, 1030]
        - [bert-0.45m, 96, 384, 3330]
      model.activation.name: [raf]
      seed: [1000000]
      optimizer.activation.schedule: [constant, same]
      optimizer.lr: [2e-3, 4e-3, 8e-3]
  - recipe: ../../nano/bert-sizes.yaml   # both schedules did best at the highest of those learning rates
    axes:
      name, model.d_model, model.d_ff, budget.steps: [[bert-0.14m, 48, 192, 1030]]
      model.activation.name: [raf]
      seed: [1000000]
      optimizer.activation.schedule: [constant, same]
      optimizer.lr: [1.6e-2]
