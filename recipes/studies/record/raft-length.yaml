# Is RAF's gain in a tiny BERT an early gain that fades?
#   actbench study run raft-length --jobs 2
name: raft-length
title: Does RAF's gain in a tiny BERT persist?
about: >-
  A BERT of 0.14 M parameters is trained with GELU and with RAF for 600 steps, and for seven times as many: 4.3 and 30
  tokens per parameter. Nothing else differs, not even the learning rate. The model uses local-attention init, which is
  actbench's choice and not RAFT's.
baseline: gelu

claims:                        # stated before the runs; each is tested separately
  - {text: RAF beats GELU after 600 steps., activation: raf, model: bert-femto-local}
  - {text: RAF beats GELU after 4200 steps., activation: raf, model: bert-femto-long}

# One more test, also stated before the runs, and paired by seed: RAF's difference from GELU changes with training length.
# The long runs give the manual's headline, whatever their outcome.
#
# Stated when three runs were finished, before any learned function was inspected: in the long runs, the learned shapes
# differ by layer, in any way. Each function on [-3, 3] is standardised, so that scale and offset do not count. The
# statistic is the fraction of the curves' variance that lies between the layers' means. Its p-value comes from all
# permutations of the layers within each seed.

experiments:
  - recipe: ../../femto/bert-local.yaml
    axes:
      name: [bert-femto-long]
      budget.steps: [4200]
      seed: [910, 911, 912, 913, 914, 915]
      model.activation.name: [gelu, raf]

  - recipe: ../../femto/bert-local.yaml
    axes:
      seed: [910, 911, 912, 913, 914, 915]
      model.activation.name: [gelu, raf]
