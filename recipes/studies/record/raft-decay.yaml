# Does the constant learning rate of RAF's coefficients raise its loss? 18 runs, 12 of them shared with raft-tasks.yaml:
#   actbench study run raft-decay --jobs 2 --set 'corpus={source: files, files: [books]}'
name: raft-decay
title: Should the learning rate of RAF's coefficients decay?
about: >-
  RAFT keeps the coefficients' learning rate constant, while that of the weights decays to zero. Here the BERT of the
  study raft-tasks is also trained with both decaying, on the same seeds and at the same peak learning rates.
baseline: gelu
comparisons:                   # the decaying learning rate against the constant one
  - activation: raf (pooler raf init=tanh, lr=0.005)
    against: raf (pooler raf init=tanh, lr=0.005, schedule=constant)

# Stated when three pairs of raft-tasks were finished, and before any run with a decaying learning rate. In those pairs,
# RAF fell behind GELU in the last steps.
# 1. With a decaying learning rate, RAF has a lower loss than with a constant one, and than GELU. The two tests are
#    corrected together.
# 2. RAFT's claim is judged by raft-tasks, whatever the outcome here.

experiments:
  - recipe: ../../nano/bert-pairs-long.yaml
    axes:
      seed: &seeds [920, 921, 922, 923, 924, 925]

  - recipe: ../../nano/bert-pairs-long.yaml
    axes:
      seed: *seeds
      model:
        - activation: {name: raf}
          activation_overrides: [{slot: pooler, name: raf, init: tanh}]
      optimizer.activation.schedule: [constant, same]
