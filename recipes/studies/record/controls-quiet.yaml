# Can a verdict be trusted? Cases whose answer is known, in the decoder of `actbench try`:
#   actbench study run controls-quiet --jobs 2
# docs/results.md has a result. The seeds are those of transfer-quiet, with which it shares 30 runs.
name: controls-quiet
title: Do the short runs of try see through a disguise, and order known functions?
about: >-
  Two controls. A function in disguise, c f(k x), must be neither better nor worse than the function itself once both are at
  GELU's scale. And the twelve functions of Narang et al. 2021 (arXiv 2102.11972) should come out in the order that they have
  in a T5 of 220 M parameters, though that was not trained with Muon.
baseline: gelu

comparisons:                   # each disguise against its original; GELU's is compared with the baseline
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
