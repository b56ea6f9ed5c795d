# Does RAF's result in a small BERT depend on how its coefficients are trained? Each variant changes one thing in nano/bert:
#   actbench study run raft-coefficients --jobs 2
name: raft-coefficients
title: How should a small BERT train its rational functions?
about: >-
  The recipe trains RAF's coefficients at a constant rate, and clips their gradient together with that of the weights. One variant
  lets the rate decay, and one clips the two apart. In the last the coefficients are frozen: that RAF is all but GELU, so its
  difference to GELU shows the noise.
baseline: gelu

experiments:
  - recipe: ../nano/bert.yaml
    axes:
      seed: &seeds [0, 1, 2, 3, 4, 5]
      model.activation.name: [gelu, raf]

  - recipe: ../nano/bert.yaml
    axes:
      model.activation.name: [raf]
      optimizer.activation:
        - {schedule: same}
        - {clip_apart: true}
        - {frozen: true}
      seed: *seeds
