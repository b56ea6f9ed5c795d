# RAFT's table of GLUE with 100 examples (Fang et al. 2023, arXiv 2208.14111), at the paper's size. A run takes one GPU.
# The paper pre-trains each model once, which gives no verdict. Here there are six pairs, each with its own ten random
# subsets of the training examples.
# All else is as in the file that this one extends, which gives the source of each setting.
# Without --data glue=DIR, GLUE is downloaded. The vocab.txt of bert-large-uncased must be in the working folder.
# We have never run this study at its full size, and have no results for it.
extends: ../raft/paper/glue-low.yaml
name: raft-paper
title: GLUE with 100 examples, in RAFT's BERT

claim:
  text: RAF scores higher on GLUE with 100 examples
  paper: +5.71 points
  activation: raf (pooler raf)
  task: glue
  train_size: 100

experiments:
  - recipe: ../raft/paper/pretrain-bert-gelu.yaml
    axes:
      seed: [0, 1, 2, 3, 4, 5]
      model:
        - activation: {name: gelu}
        - activation: {name: raf, degrees: [5, 4], init: gelu}
          activation_overrides: [{slot: pooler, name: raf, degrees: [5, 4], init: gelu}]
    follow_ups:
      - finetune: glue
        tasks: [stsb, qnli, sst2]
        seeds: &ten [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
        settings: {train_size: 100, lr: 5e-5, precision: fp32, eps: 1e-6, eps_before_bias_correction: true,
                   activation_weight_decay: 0.1, activation_lr: 5e-3}
      - finetune: glue
        tasks: [mnli, cola]
        seeds: *ten
        settings: {train_size: 100, lr: 5e-5, precision: fp32, eps: 1e-6, eps_before_bias_correction: true,
                   activation_weight_decay: 0.1, activation_lr: 5e-4}
      - finetune: glue
        tasks: [mrpc, qqp, rte]
        seeds: *ten
        settings: {train_size: 100, lr: 5e-5, precision: fp32, eps: 1e-6, eps_before_bias_correction: true,
                   activation_weight_decay: 0.1}
        grid: {activation_lr: [1e-4, 2e-4, 5e-4, 1e-3, 5e-3, 1e-2]}
      - finetune: glue
        tasks: [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]
        seeds: *ten
        settings: {train_size: 100, lr: 5e-5, precision: fp32, eps: 1e-6, eps_before_bias_correction: true,
                   tune: fixed-activation}
