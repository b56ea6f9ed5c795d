# How does a head start change with size? Six functions on the three short rungs that a CPU can climb:
#   actbench study run ladder --jobs 2 --set 'corpus={source: files, files: [books]}'
name: ladder
title: Which differences hold from 0.16 to 0.92 M parameters?
about: >-
  GELU, ReLU², SwiGLU, RAF, PolyNorm and a quadratic that was fitted to a learned RAF are trained with Muon, as they are written.
  All share a rung's learning rate. No seed was used to choose a recipe or the quadratic.
baseline: gelu

# Stated before the runs. On each rung, eight tests are corrected together: five against GELU, and the three below. Whether a
# difference to GELU changes from the first rung to the third is paired by seed, and corrected for the five functions.
# The aim is that every interval is within ±0.01 of its mean.
margin: 0.01
comparisons:
  - {activation: raf, against: swiglu}
  - {activation: poly_norm, against: swiglu}
  - {activation: muon_quadratic, against: swiglu}

experiments:
  - recipe: ../../femto/gpt-quiet.yaml
    axes: &axes
      seed: [400, 401, 402, 403, 404, 405]
      model.activation.name: [gelu, relu2, swiglu, raf, poly_norm, "actbench.experiments.found_muon:muon_quadratic"]
      validation.fraction: [0.15]  # two of the twenty books

  - recipe: ../../ladder/2.yaml
    axes: *axes

  - recipe: ../../ladder/3.yaml
    axes: *axes
