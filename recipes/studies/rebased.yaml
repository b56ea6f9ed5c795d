# ReBased's comparison (Aksenov et al. 2024, arXiv 2402.10644) at a size for two CPU cores:
#   actbench study run rebased --jobs 2
# rebased-paper.yaml has the paper's sizes, and rebased-language.yaml measures the language-modelling loss.
name: rebased
title: Softmax, Based and ReBased on associative recall
about: >-
  A convolution and one layer of attention learn to look up the values of 16 keys. The three models differ in the function that
  turns scores into attention weights. Each is trained at its own best learning rate, with six seeds.
baseline: softmax
comparisons:                   # the paper reports that ReBased is better
  - {activation: rebased, against: based}

experiments:
  - recipe: ../rebased/recall-nano.yaml
    axes:
      seed: [0, 1, 2, 3, 4, 5]
      model.attention: [softmax, based, rebased]
    grid:
      optimizer.lr: [3e-3, 6e-3, 1.2e-2]
