# SQuAD 1.1 with 100, 300 and all questions, as in RAFT (Fang et al. 2023, arXiv 2208.14111).
# Data: train-v1.1.json and dev-v1.1.json, --data squad=DIR; without it, they are downloaded.
# The vocab.txt of bert-large-uncased must be in the working folder.
# We have never run this study at its full size, and have no results for it.
name: raft-squad-paper
title: RAFT on SQuAD
about: >-
  BERTs with GELU and with learnable rational functions are pre-trained in the same way, and fine-tuned on SQuAD 1.1
  with 100, 300 and all questions. The rational functions are either trained or frozen during fine-tuning. The best
  epoch is chosen on questions held out from the training set, and the development set is scored once. The question is
  whether rational functions score higher, as the paper reports with all questions. One pre-training seed cannot show a
  difference between activations.
baseline: gelu
comparisons:                   # should the rational functions stay trainable in fine-tuning?
  - {activation: raf (pooler raf), against: 'raf (pooler raf, tune=fixed-activation)'}

experiments:
  - recipe: pretrain-bert-gelu.yaml
    axes:
      model:                   # the two models, as in pretrain-bert-gelu.yaml and pretrain-bert-raf.yaml
        - activation: {name: gelu}
        - activation: {name: raf, degrees: [5, 4], init: gelu}
          activation_overrides: [{slot: pooler, name: raf, degrees: [5, 4], init: gelu}]
      seed: [0]                # paper: one pre-training run each. A verdict needs two seeds or more
    follow_ups:
      - finetune: squad
        seeds: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]  # as on GLUE
        settings:
          train_size: 100         # paper
          epochs: 20              # paper
          lr: 1e-4                # paper
          activation_weight_decay: 0.1  # released code: the same as for the other weights
          activation_lr: 5e-4     # paper, in most settings
          batch_size: 32          # paper
          weight_decay: 0.1       # paper
          doc_stride: 128         # paper; capped at half of the window, see ../README.md
          max_query_length: 64    # paper; also capped at half of the window
          n_best_size: 20         # paper
          max_answer_length: 30   # paper
          precision: fp32         # paper
          eps_before_bias_correction: true  # released code, with an eps of 1e-8
      - finetune: squad
        seeds: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
        settings:              # the omitted settings are as above, which are the defaults
          train_size: 300
          epochs: 20              # paper
          lr: 1e-4
          activation_weight_decay: 0.1
          activation_lr: 5e-4
          precision: fp32
          eps_before_bias_correction: true
      - finetune: squad
        seeds: [0, 1, 2, 3, 4, 5]  # as on GLUE
        settings:
          epochs: 10              # paper
          lr: 1e-4
          activation_weight_decay: 0.1
          activation_lr: 5e-4
          precision: fp32
          eps_before_bias_correction: true
      - finetune: squad         # released code: --frozen_rf
        seeds: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
        settings: {tune: fixed-activation, train_size: 100, epochs: 20, lr: 1e-4, precision: fp32, eps_before_bias_correction: true}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
        settings: {tune: fixed-activation, train_size: 300, epochs: 20, lr: 1e-4, precision: fp32, eps_before_bias_correction: true}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4, 5]
        settings: {tune: fixed-activation, epochs: 10, lr: 1e-4, precision: fp32, eps_before_bias_correction: true}
