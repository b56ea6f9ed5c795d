# Is RAF's gain in a tiny BERT a head start?
#   actbench study run raft-length --jobs 2
name: raft-length
title: Does RAF's gain in a tiny BERT last?
about: >-
  A BERT of 0.14 M parameters is trained with GELU and with RAF for 600 steps, and for seven times as many:
  4.3 and 30 tokens a parameter. Nothing else differs, not even the rate. The model's attention starts local; that start is
  actbench's, and not RAFT's.
baseline: gelu

claims:                        # stated before the runs; each is tested alone
  - {text: RAF beats GELU after 600 steps., activation: raf, model: bert-femto-local}
  - {text: RAF beats GELU after 4200 steps., activation: raf, model: bert-femto-long}

# One more test, stated before the runs too, and paired by seed: RAF's difference to GELU changes with the length.
# The long runs give the manual's headline, whichever way they fall.
#
# Stated when three runs were finished, before any function was looked at: in the long runs, the learned shapes differ by
# layer, in whatever way. Each function on [-3, 3] is standardised, so that scale and offset do not count. The statistic is the
# share of the curves' variance that lies between the layers' means. Its p comes from all orders of the layers within each seed.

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
