# Do PolyCom's gains persist in a larger GPT? About 7 core-hours. polycom/dense-sizes says where to get the corpus.
#   actbench study run polycom-sizes --jobs 2 --set hardware.precision=bf16
name: polycom-sizes
title: PolyNorm and PolyReLU against SwiGLU, by model size
about: >-
  GPTs of three widths train with AdamW on 15 tokens per parameter, with a context of 128 tokens and a corpus that never
  repeats. Each activation's learning rate is tuned on a separate seed in the two smaller models, and extrapolated to the
  largest. No earlier experiment has used these six seeds.
baseline: swiglu

claims:                        # stated before the runs; each is tested separately
  - {text: PolyNorm has a lower loss than SwiGLU in the largest GPT, paper: -0.019, activation: poly_norm, model: gpt-1.5m}
  - {text: PolyReLU has a lower loss than SwiGLU in the largest GPT, paper: -0.012, activation: poly_relu, model: gpt-1.5m}

experiments:
  - recipe: ../polycom/dense-sizes.yaml
    axes:
      name, model.d_model, model.d_ff, budget.steps:
        - [gpt-0.13m, 48, 192, 970]
        - [gpt-0.43m, 96, 384, 3160]
        - [gpt-1.5m, 192, 768, 11170]
      seed: [1500, 1501, 1502, 1503, 1504, 1505]
      model.activation.name: [swiglu, poly_norm, poly_relu]
    grid: {optimizer.lr: [3.5e-3, 7e-3, 1.4e-2]}
    interpolate_grid: true
    extrapolate_grid: true
