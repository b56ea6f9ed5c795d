# ReBased's main figure (Aksenov et al. 2024, arXiv 2402.10644): 600 GPU runs. --only recall-512 runs one length.
#   actbench study run rebased-paper --launcher slurm --launcher-set partition=gpu --launcher-set gpus_per_node=1
# ../rebased/recall-paper.yaml lists where it departs from the released code. The paper has five seeds; this study has six.
# The paper chooses each learning rate by the accuracy on those seeds; we use the loss on a separate seed. We leave out
# its Mamba and RWKV.
# We have never run this study at its full size, and have no results for it.
extends: rebased.yaml
name: rebased-paper
title: Softmax, Based and ReBased on associative recall, at the paper's sizes
about: >-
  Associative recall at five lengths and four widths. Each model is trained at the best of the paper's four learning rates.

experiments:
  - recipe: ../rebased/recall-paper.yaml
    axes:
      name: [recall-128]
      batch.length: [128]
      corpus.pairs: [16]
      seed: &seeds [0, 1, 2, 3, 4, 5]
      model: &models
        - {d_model: 64, n_heads: 4, attention: softmax}
        - {d_model: 64, n_heads: 4, attention: based}
        - {d_model: 64, n_heads: 4, attention: rebased}
        - {d_model: 128, n_heads: 8, attention: softmax}
        - {d_model: 128, n_heads: 8, attention: based}
        - {d_model: 128, n_heads: 8, attention: rebased}
        - {d_model: 256, n_heads: 16, attention: softmax}
        - {d_model: 256, n_heads: 16, attention: based}
        - {d_model: 256, n_heads: 16, attention: rebased}
        - {d_model: 512, n_heads: 32, attention: softmax}
        - {d_model: 512, n_heads: 32, attention: based}
        - {d_model: 512, n_heads: 32, attention: rebased}
    grid: &rates
      optimizer.lr: [5e-4, 1e-3, 3e-3, 1e-2]

  - recipe: ../rebased/recall-paper.yaml
    axes: {name: [recall-256], batch.length: [256], corpus.pairs: [64], seed: *seeds, model: *models}
    grid: *rates

  - recipe: ../rebased/recall-paper.yaml
    axes: {name: [recall-512], batch.length: [512], corpus.pairs: [128], seed: *seeds, model: *models}
    grid: *rates

  - recipe: ../rebased/recall-paper.yaml
    axes: {name: [recall-1024], batch.length: [1024], corpus.pairs: [256], seed: *seeds, model: *models}
    grid: *rates

  - recipe: ../rebased/recall-paper.yaml
    axes: {name: [recall-2048], batch.length: [2048], corpus.pairs: [512], seed: *seeds, model: *models}
    grid: *rates
