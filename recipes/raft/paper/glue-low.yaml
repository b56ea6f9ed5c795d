# GLUE with 100 training and 100 development examples per task, as in RAFT (Fang et al. 2023, arXiv 2208.14111).
# Data: GLUE's TSV files, --data glue=DIR; without it, they are downloaded.
# The vocab.txt of bert-large-uncased must be in the working folder.
# We have never run this study at its full size, and have no results for it.
name: raft-glue-low
title: RAFT on low-data GLUE
about: >-
  BERTs with GELU and with learnable rational functions are pre-trained in the same way, and fine-tuned on GLUE with few
  examples (100 by default). The best epoch is chosen on examples held out from the training set, and the development
  set is scored once.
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
      - finetune: glue
        tasks: [stsb, qnli, sst2]  # paper: no WNLI
        seeds: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]  # paper: ten
        settings:
          train_size: 100         # paper; also 300 and 1000, --set glue.train_size=300
          epochs: 20              # paper
          lr: 5e-5                # paper
          activation_weight_decay: 0.1  # released code: the same as for the other weights
          activation_lr: 5e-3     # paper
          batch_size: 32          # paper
          length: 128             # paper
          weight_decay: 0.1       # paper
          warmup_fraction: 0.0    # paper
          patience: 10            # paper
          precision: fp32         # paper
          eps: 1e-6               # released code
          eps_before_bias_correction: true  # released code
      - finetune: glue
        tasks: [mnli, cola]
        seeds: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
        settings:              # the omitted settings are as above, which are the defaults
          train_size: 100
          epochs: 20
          lr: 5e-5
          activation_weight_decay: 0.1
          activation_lr: 5e-4     # paper
          precision: fp32
          eps: 1e-6
          eps_before_bias_correction: true
      - finetune: glue
        tasks: [mrpc, qqp, rte]
        seeds: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
        settings:
          train_size: 100
          epochs: 20
          lr: 5e-5
          activation_weight_decay: 0.1
          precision: fp32
          eps: 1e-6
          eps_before_bias_correction: true
        grid: {activation_lr: [1e-4, 2e-4, 5e-4, 1e-3, 5e-3, 1e-2]}  # the paper chose among these per task; its choices are not known
      - finetune: glue           # paper: RAFT with its rational functions frozen after pre-training
        tasks: [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]
        seeds: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
        settings: {tune: fixed-activation, train_size: 100, lr: 5e-5, precision: fp32, eps: 1e-6, eps_before_bias_correction: true}
