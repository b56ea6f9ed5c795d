# Do the differences of league-long.yaml hold at twice the width and with Muon, on the same corpus and token budget?
#   actbench study run league-long-checks --jobs 2 --set 'corpus={source: files, files: [books]}'
# --only gpt-long-128 or --only gpt-long-muon trains one of the two models.
name: league-long-checks
title: Do the ranking's differences hold at twice the width, and with Muon?
about: >-
  The GPT of league-long is trained at twice the width, and separately with Muon. The activations are those that papers
  recommend, and the best of the others, all unscaled. Each has its own learning rate, tuned on a separate seed, and six
  paired seeds that league-long does not use.
baseline: gelu

# Stated before the runs. A difference needs p below 0.05 after Holm's correction, with one family of nine comparisons
# for each model: the three below, and six activations against GELU. The sixth is whichever other activation has the
# lowest unscaled mean loss in league-long: polycom.
margin: 0.01
comparisons:
  - {activation: poly_norm, against: swiglu}
  - {activation: poly_relu, against: swiglu}
  - {activation: relu2, against: swiglu}

experiments:
  - recipe: ../../femto/gpt-long.yaml
    axes:
      model.activation.name: &functions [gelu, swiglu, relu2, raf, poly_relu, poly_norm, polycom]
      seed: &seeds [50, 51, 52, 53, 54, 55]
      name: [gpt-long-128]
      model.d_model: [128]
      model.n_heads: [8]
      model.d_ff: [512]
      hardware.compile: [auto]
    grid:
      optimizer.lr: [3e-3, 6e-3, 1.2e-2]

  - recipe: ../../femto/gpt-long.yaml
    axes:
      model.activation.name: *functions
      seed: *seeds
      name: [gpt-long-muon]
      optimizer.kind: [muon]
    grid:
      optimizer.lr: [5e-3, 1e-2, 2e-2]
