# Does a fixed formula keep the gain of a learned activation? The formulas were fitted on the built-in corpus, and are
# tested on books:
#   actbench study run formula --jobs 2 --set 'corpus={source: files, files: [books]}'
# docs/results.md says how to get the books.
name: formula
title: Does a fixed formula keep the gain of a learned function?
about: >-
  Three fixed formulas from `actbench activations formula` are trained beside ReLU² and SwiGLU, with AdamW and with
  Muon. Two variants of GELU with very few learnable parameters show how much of the gain of RAF and PolyNorm depends on
  their shapes. Each activation has its own learning rate, tuned on a separate seed, and six paired seeds that were not
  used for any fit.
baseline: gelu

# Stated before the runs. Of these three candidates, one meets the aim if it is better than ReLU² and than
# SwiGLU with both optimisers. It must pass all four tests, so each is corrected only for the three candidates, by Holm's method.
# The differences from GELU are one family for each optimiser. The report corrects for all of a model's tests, which is stricter.
margin: 0.01
comparisons:
  - {activation: raf_simple, against: relu2}
  - {activation: raf_simple, against: swiglu}
  - {activation: poly_norm_simple, against: relu2}
  - {activation: poly_norm_simple, against: swiglu}
  - {activation: raf_exact, against: relu2}
  - {activation: raf_exact, against: swiglu}

experiments:
  - recipe: ../../femto/gpt.yaml
    axes:
      seed: &seeds [130, 131, 132, 133, 134, 135]
      model.activation.name: [
        gelu, relu2, swiglu,
        "actbench.experiments.found:raf_simple", "actbench.experiments.found:poly_norm_simple", "actbench.experiments.found:raf_exact",
        raf, poly_norm, "actbench.experiments.controls:AffineGELU", "actbench.experiments.controls:NormedGELU"]
      validation.fraction: &held_out [0.15]  # two of the twenty books
    grid:
      optimizer.lr: [3e-3, 6e-3, 1.2e-2]

  - recipe: ../../femto/gpt.yaml
    axes:
      seed: *seeds
      model.activation.name: [
        gelu, relu2, swiglu,
        "actbench.experiments.found:raf_simple", "actbench.experiments.found:poly_norm_simple", "actbench.experiments.found:raf_exact"]
      validation.fraction: *held_out
      name: [gpt-femto-muon]
      optimizer.kind: [muon]
    grid:
      optimizer.lr: [6e-3, 1.2e-2, 2.4e-2]
