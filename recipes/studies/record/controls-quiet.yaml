# Can a verdict be trusted? Controls with a known answer, in the GPT of `actbench try`:
#   actbench study run controls-quiet --jobs 2
# docs/results.md has a result. The seeds are those of transfer-quiet, with which it shares 30 runs.
name: controls-quiet
title: Do the short runs of try recognise a rescaled activation, and rank known activations correctly?
about: >-
  Two controls. A rescaled copy of an activation, c f(k x), must be neither better nor worse than the original once both
  are scale-matched to GELU. And the twelve activations of Narang et al. 2021 (arXiv 2102.11972) should rank as they do
  in a T5 of 220 M parameters, although that model was not trained with Muon.
baseline: gelu

comparisons:                   # each rescaled copy against its original; GELU's copy is compared with the baseline
  - {activation: "Disguised (c=4.0, function=relu, k=4.0, matched scale)", against: relu (matched scale)}
  - {activation: "Disguised (c=4.0, function=silu, k=0.25, matched scale)", against: silu (matched scale)}
  - {activation: "DisguisedSwiGLU (c=0.25, k=0.25, matched scale)", against: swiglu (matched scale)}

experiments:
  - recipe: ../../femto/gpt-quiet.yaml
    axes:
      seed: &seeds [300, 301, 302, 303, 304, 305]

  - recipe: ../../femto/gpt-quiet.yaml
    axes:
      model.activation.name: [swiglu, relu, silu, geglu, reglu, bilinear, glu, softplus, sigmoid, elu, selu]
      model.activation_scale: [as_written, matched]
      seed: *seeds

  - recipe: ../../femto/gpt-quiet.yaml
    axes:
      model.activation:
        - {name: &plain "actbench.experiments.controls:Disguised", c: 0.25, k: 4.0}
        - {name: *plain, function: relu, c: 4.0, k: 4.0}
        - {name: *plain, function: silu, c: 4.0, k: 0.25}
        - {name: "actbench.experiments.controls:DisguisedSwiGLU", c: 0.25, k: 0.25}
      model.activation_scale: [matched]
      seed: *seeds
