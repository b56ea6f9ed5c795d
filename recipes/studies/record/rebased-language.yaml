# What Based's and ReBased's attention cost in a language model, on the built-in corpus:
#   actbench study run rebased-language --jobs 2
name: rebased-language
title: Softmax, Based and ReBased in a small language model
about: >-
  Three small GPTs with GELU differ in the function that turns scores into attention weights. Each is trained at its own
  best learning rate, with six seeds.
baseline: gelu
comparisons:                   # the paper reports that ReBased is better
  - {activation: gelu (rebased attention), against: gelu (based attention)}

experiments:
  - recipe: ../../rebased/language-pico.yaml
    axes:
      seed: [0, 1, 2, 3, 4, 5]
      model.attention: [softmax, based, rebased]
    grid:
      optimizer.lr: [3e-3, 6e-3, 1.2e-2]
