# The main activations of our ranking, in a very small BERT with local-attention init: about 55 runs.
#   actbench study run league-bert --jobs 2
name: league-bert
title: Which activations beat GELU in a small BERT?
about: >-
  A very small BERT is trained with six activations, all unscaled. Each has its own learning rate, tuned on a separate
  seed, and six paired seeds. The model uses local-attention init, which is actbench's choice and not RAFT's.
baseline: gelu

# Stated before the runs. RAFT's claim is about a BERT, and is tested separately. The other four functions were proposed for
# other models: their differences from GELU are one family of comparisons, with Holm's correction.
margin: 0.01
claims:
  - {text: "RAFT: a BERT reaches a lower validation loss with RAF than with GELU.", activation: raf}

experiments:
  - recipe: ../../femto/bert-local.yaml
    axes:
      seed: [60, 61, 62, 63, 64, 65]
      model.activation.name: [gelu, raf, poly_relu, poly_norm, swiglu, relu2]
    grid:
      optimizer.lr: [3e-3, 6e-3, 1.2e-2]
