# Does RAF's result in a small BERT depend on how its coefficients are trained? Each variant changes one thing in nano/bert:
#   actbench study run raft-coefficients --jobs 2
name: raft-coefficients
title: How should a small BERT train its rational functions?
about: >-
  The recipe trains RAF's coefficients at a constant learning rate, and clips their gradient together with that of the
  weights. The five variants are a decaying learning rate, separate gradient clipping, training the coefficients only
  after the loss has left its plateau, frozen coefficients, and an initialisation that matches GELU on a wider range of
  inputs.
baseline: gelu

experiments:
  - recipe: ../../nano/bert.yaml
    axes:
      seed: &seeds [0, 1, 2, 3, 4, 5]
      model.activation.name: [gelu, raf]

  - recipe: ../../nano/bert.yaml
    axes:
      model.activation.name: [raf]
      optimizer.activation:
        - {schedule: same}
        - {clip_apart: true}
        - {unfreeze_after: 300}
        - {frozen: true}
      seed: *seeds

  - recipe: ../../nano/bert.yaml
    axes:
      model.activation:        # the paper's RAF matches GELU only on [-3, 3]
        - {name: raf, range: [-8, 8], outside: linear}
      seed: *seeds
