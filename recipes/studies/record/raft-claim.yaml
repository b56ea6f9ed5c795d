# RAFT's claim in nano/bert, on seeds that raft-coefficients.yaml has not used:
#   actbench study run raft-claim --jobs 2
name: raft-claim
title: Does RAF lower a small BERT's loss?
note: >-
  This BERT spends much of its training on a plateau, whose length can decide the verdict. The study raft-local asks the same
  of a BERT without one.
baseline: gelu

claim:                         # stated before the runs
  text: BERT with learnable rational functions reaches a lower validation loss than with GELU.
  activation: raf

experiments:
  - recipe: ../../nano/bert.yaml
    axes:
      seed: [6, 7, 8, 9, 10, 11, 12, 13]
      model.activation.name: [gelu, raf]
