# Does PolyNorm beat a tuned SwiGLU? 48 runs, on the books of polynorm-settings:
#   actbench study run polynorm-tuned --jobs 2 --set 'corpus={source: files, files: ["library/[A-H]*/*.md"]}'
name: polynorm-tuned
title: PolyNorm against a tuned SwiGLU
about: >-
  A GPT of 0.43 M parameters trains on sequences of 128 tokens, with AdamW and with Muon, at 15 and at 60 tokens per
  parameter. No training data repeats. Each activation has the settings that helped it in polynorm-settings, and its own
  learning rate: the vertex of the parabola through its three best learning rates in polynorm-rates, at 60 tokens per
  parameter. Neither study used any of these six seeds.
baseline: swiglu

claims:                        # stated before the runs; each is tested separately
  - {text: "With AdamW, PolyNorm has the lower loss at 15 tokens a parameter", activation: poly_norm, model: adamw-15}
  - {text: "With AdamW, PolyNorm has the lower loss at 60 tokens a parameter", activation: poly_norm, model: adamw-60}
  - {text: "With Muon, PolyNorm has the lower loss at 15 tokens a parameter", activation: poly_norm, model: muon-15}
  - {text: "With Muon, PolyNorm has the lower loss at 60 tokens a parameter", activation: poly_norm, model: muon-60}

experiments:                   # a one-value grid gives each activation its own learning rate, and keeps the runs paired
  - recipe: ../../polycom/dense-tuned.yaml
    axes:
      name: [adamw-15]
      model.activation.name: [swiglu]
      seed: &seeds [1410, 1411, 1412, 1413, 1414, 1415]
      optimizer.betas: &betas [[0.9, 0.99]]
      budget.steps: [3160]
    grid: {optimizer.lr: [4.25e-3]}
  - recipe: ../../polycom/dense-tuned.yaml
    axes:
      name: [adamw-15]
      model.activation.name: [poly_norm]
      seed: *seeds
      optimizer.betas: *betas
      budget.steps: [3160]
    grid: {optimizer.lr: [5.12e-3]}
  - recipe: ../../polycom/dense-tuned.yaml
    axes:
      name: [adamw-60]
      model.activation.name: [swiglu]
      seed: *seeds
      optimizer.betas: *betas
    grid: {optimizer.lr: [4.25e-3]}
  - recipe: ../../polycom/dense-tuned.yaml
    axes:
      name: [adamw-60]
      model.activation.name: [poly_norm]
      seed: *seeds
      optimizer.betas: *betas
    grid: {optimizer.lr: [5.12e-3]}
  - recipe: ../../polycom/dense-tuned-muon.yaml
    axes:
      name: [muon-15]
      model.activation.name: [swiglu]
      seed: *seeds
      optimizer.betas: *betas
      budget.steps: [3160]
    grid: {optimizer.lr: [4.07e-3]}
  - recipe: ../../polycom/dense-tuned-muon.yaml
    axes:
      name: [muon-15]
      model.activation.name: [poly_norm]
      seed: *seeds
      optimizer.betas: *betas
      budget.steps: [3160]
    grid: {optimizer.lr: [4.29e-3]}
  - recipe: ../../polycom/dense-tuned-muon.yaml
    axes:
      name: [muon-60]
      model.activation.name: [swiglu]
      seed: *seeds
      optimizer.betas: *betas
    grid: {optimizer.lr: [4.07e-3]}
  - recipe: ../../polycom/dense-tuned-muon.yaml
    axes:
      name: [muon-60]
      model.activation.name: [poly_norm]
      seed: *seeds
      optimizer.betas: *betas
    grid: {optimizer.lr: [4.29e-3]}
