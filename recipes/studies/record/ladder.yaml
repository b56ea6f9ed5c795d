# How does an early gain change with model size? Short runs of six activations, at the three sizes that a CPU can train:
#   actbench study run ladder --jobs 2 --set 'corpus={source: files, files: [books]}'
name: ladder
title: Which differences hold from 0.16 to 0.92 M parameters?
about: >-
  GELU, ReLU², SwiGLU, RAF, PolyNorm and a quadratic fitted to a learned RAF are trained unscaled, with Muon. At each
  model size, all activations share one learning rate. None of the seeds was used to choose a recipe or the quadratic.
baseline: gelu

# Stated before the runs. At each size, eight tests are corrected together: five against GELU, and the three below.
# Whether a difference from GELU changes from the first size to the third is tested paired by seed, and corrected for
# the five activations. The aim is that every confidence interval is within ±0.01 of its mean.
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
