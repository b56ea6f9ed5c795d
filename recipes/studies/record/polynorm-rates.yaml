# Which learning rate is best for SwiGLU, and which for PolyNorm? 12 runs, on the books of polynorm-settings:
#   actbench study run polynorm-rates --jobs 2 --set 'corpus={source: files, files: ["library/[A-H]*/*.md"]}'
name: polynorm-rates
title: Learning rates for SwiGLU and for PolyNorm
about: >-
  Each activation trains at learning rates a factor of two apart, with each optimiser, at 60 tokens per parameter. The
  seed is used only for tuning. All runs have β₂ = 0.99, which lowered each of the four losses in polynorm-settings.
baseline: swiglu

# The middle learning rate is the best in all four grids. Halving it costs 0.008 to 0.013 nats, and doubling it 0.001 to
# 0.006.
# Five of our runs had AVX-512, and seven only AVX2.

experiments:
  - recipe: ../../polycom/dense-tuned.yaml
    axes:
      name: [adamw-rates]
      model.activation.name: &both [swiglu, poly_norm]
      seed: [1401]
      optimizer.betas: &betas [[0.9, 0.99]]
      optimizer.lr: [2e-3, 4e-3, 8e-3]
  - recipe: ../../polycom/dense-tuned-muon.yaml
    axes:
      name: [muon-rates]
      model.activation.name: *both
      seed: [1401]
      optimizer.betas: *betas
      optimizer.lr: [1.75e-3, 3.5e-3, 7e-3]
