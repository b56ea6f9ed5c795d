# Does RAF's gain persist in a larger BERT? About 14 core-hours. polycom/dense-sizes says where to get the corpus.
#   actbench study run raft-sizes --jobs 2 --set hardware.precision=fp32
name: raft-sizes
title: RAF against GELU, by model size
about: >-
  BERTs of three widths train with AdamW on 15 tokens per parameter, with a context of 128 tokens and a corpus that never
  repeats. Each activation's learning rate is tuned on a separate seed in the two smaller models, and extrapolated to the
  largest. RAF's coefficients keep the paper's constant learning rate, which raft-sizes-decay chose on that seed.
  No earlier experiment has used these six seeds.
baseline: gelu

claims:                        # stated before the runs
  - {text: RAF has a lower loss than GELU in the largest BERT, paper: lower, activation: raf, model: bert-1.6m}

experiments:
  - recipe: ../nano/bert-sizes.yaml
    axes:
      name, model.d_model, model.d_ff, budget.steps:
        - [bert-0.14m, 48, 192, 1030]
        - [bert-0.45m, 96, 384, 3330]
        - [bert-1.6m, 192, 768, 11780]
      seed: [1500, 1501, 1502, 1503, 1504, 1505]
      model.activation.name: [gelu, raf]
    grid: {optimizer.lr: [2e-3, 4e-3, 8e-3]}
    interpolate_grid: true
    extrapolate_grid: true
