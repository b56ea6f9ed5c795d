# Which settings help SwiGLU, and which help PolyNorm? 14 runs, on 387 books (164 MB) of
# github.com/mlschmitt/classic-books-markdown at commit 9448827, cloned into library/:
#   actbench study run polynorm-settings --jobs 2 --set 'corpus={source: files, files: ["library/[A-H]*/*.md"]}'
name: polynorm-settings
title: Settings for SwiGLU and for PolyNorm
about: >-
  One setting at a time is changed, for each activation and each optimiser, at 15 tokens per parameter. The seed is used
  only for tuning.
baseline: swiglu

# β₂ = 0.99 lowers all four losses, by 0.0004 to 0.003 nats, so both activations use it. Neither uses the other two
# changes: they raise PolyNorm's loss, and lower SwiGLU's by at most 0.0006, which one seed cannot distinguish from
# zero.

experiments:
  - recipe: ../../polycom/dense-tuned.yaml
    axes:
      name: [adamw]
      model.activation.name: &both [swiglu, poly_norm]
      seed: [1400]
      budget.steps: [3160]
  - recipe: ../../polycom/dense-tuned-muon.yaml
    axes:
      name: [muon]
      model.activation.name: *both
      seed: [1400]
      budget.steps: [3160]
  - recipe: ../../polycom/dense-tuned.yaml
    axes:
      name: [adamw-plain-start]
      model.activation.name: *both
      seed: [1400]
      budget.steps: [3160]
      model.init_outputs: [scaled]
  - recipe: ../../polycom/dense-tuned-muon.yaml
    axes:
      name: [muon-plain-start]
      model.activation.name: *both
      seed: [1400]
      budget.steps: [3160]
      model.init_outputs: [scaled]
  - recipe: ../../polycom/dense-tuned.yaml
    axes:
      name: [adamw-beta2]
      model.activation.name: *both
      seed: [1400]
      budget.steps: [3160]
      optimizer.betas: [[0.9, 0.99]]
  - recipe: ../../polycom/dense-tuned-muon.yaml
    axes:
      name: [muon-beta2]
      model.activation.name: *both
      seed: [1400]
      budget.steps: [3160]
      optimizer.betas: [[0.9, 0.99]]
  - recipe: ../../polycom/dense-tuned-muon.yaml
    axes:
      name: [muon-momentum]
      model.activation.name: *both
      seed: [1400]
      budget.steps: [3160]
      optimizer.muon_momentum: [0.8]
