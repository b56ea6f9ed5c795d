# Can a verdict be trusted? Controls with a known answer, in femto/gpt:
#   actbench study run controls --jobs 2
# controls-quiet supersedes it.
name: controls
title: Can a verdict of femto/gpt be trusted?
about: >-
  Three controls. A rescaled copy of an activation, c f(k x), must be neither better nor worse than the original once
  both are scale-matched to GELU. The identity and tanh must be worse than GELU at both scales. And the twelve
  activations of Narang et al. 2021 (arXiv 2102.11972) should rank as they do in a T5 of 220 M parameters.
baseline: gelu

comparisons:                   # each rescaled copy against its original; GELU's copies are compared with the baseline
  - {activation: "Disguised (c=0.25, function=relu, k=0.25, matched scale)", against: relu (matched scale)}
  - {activation: "Disguised (c=4.0, function=relu, k=4.0, matched scale)", against: relu (matched scale)}
  - {activation: "Disguised (c=0.25, function=silu, k=4.0, matched scale)", against: silu (matched scale)}
  - {activation: "Disguised (c=4.0, function=silu, k=0.25, matched scale)", against: silu (matched scale)}
  - {activation: "DisguisedSwiGLU (c=0.25, k=0.25, matched scale)", against: swiglu (matched scale)}
  - {activation: "DisguisedSwiGLU (c=4.0, k=4.0, matched scale)", against: swiglu (matched scale)}

experiments:
  - recipe: ../../femto/gpt.yaml
    axes:
      seed: &seeds [0, 1, 2, 3, 4, 5]

  - recipe: ../../femto/gpt.yaml
    axes:
      model.activation.name: [
        Identity, tanh,
        swiglu, relu, silu, geglu, reglu, bilinear, glu, softplus, sigmoid, elu, selu]   # Narang et al.'s, with GELU
      model.activation_scale: [as_written, matched]
      seed: *seeds

  - recipe: ../../femto/gpt.yaml
    axes:
      model.activation:
        - {name: &plain "actbench.experiments.controls:Disguised", c: 0.25, k: 4.0}
        - {name: *plain, c: 4.0, k: 0.25}
        - {name: *plain, function: relu, c: 0.25, k: 0.25}
        - {name: *plain, function: relu, c: 4.0, k: 4.0}
        - {name: *plain, function: silu, c: 0.25, k: 4.0}
        - {name: *plain, function: silu, c: 4.0, k: 0.25}
        - {name: &gated "actbench.experiments.controls:DisguisedSwiGLU", c: 0.25, k: 0.25}
        - {name: *gated, c: 4.0, k: 4.0}
      model.activation_scale: [matched]
      seed: *seeds
