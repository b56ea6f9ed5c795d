# Does an activation's gain persist up to the size of GPT-2 small? For one GPU or more; see docs/gpu.md.
#   actbench study plan fineweb --add mine.py:f
#   actbench study run fineweb --add mine.py:f --only fineweb-13m
name: fineweb
title: Activations against GELU on FineWeb, by model size
about: >-
  GPTs of 13, 37 and 124 M parameters train on 20 tokens per parameter, with GPT-2's tokenizer, AdamW and a
  warmup-stable-decay schedule. Each activation's learning rates are tuned on a separate seed in the two smaller
  models, and extrapolated to the largest.
baseline: gelu
exchange_rate: true            # also trains GELU on fewer tokens, for the effective speed-up

experiments:
  - recipe: ../fineweb/13m.yaml
    axes: &axes
      seed: [0, 1, 2]
      model.activation.name: [gelu]
    grid: &grid
      optimizer.lr: [1.8e-3, 3.6e-3, 7.2e-3]
      optimizer.activation.lr: [1e-3, 4e-3, 1.6e-2]   # only for an activation with trainable parameters
    interpolate_grid: true
    extrapolate_grid: true
  - {recipe: ../fineweb/37m.yaml, axes: *axes, grid: *grid, interpolate_grid: true, extrapolate_grid: true}
  - {recipe: ../fineweb/124m.yaml, axes: *axes, grid: *grid, interpolate_grid: true, extrapolate_grid: true}
