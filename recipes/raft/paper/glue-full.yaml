# GLUE with all training examples, as in RAFT (Fang et al. 2023, arXiv 2208.14111).
# Data: GLUE's TSV files, --data glue=DIR; without it, they are downloaded.
# The vocab.txt of bert-large-uncased must be in the working folder.
# We have never run this study at its full size, and have no results for it.
name: raft-glue-full
title: RAFT on GLUE with all examples
about: >-
  BERTs with GELU and with learnable rational functions are pre-trained in the same way, and fine-tuned on GLUE. The
  best epoch is chosen on examples held out from the training set, and the development set is scored once.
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
        tasks: [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]  # paper: no WNLI
        seeds: [0, 1, 2, 3, 4, 5]  # paper: six
        settings:
          epochs: 10              # our choice; the paper's is not known
          lr: 5e-5                # as in the low-data setting
          activation_weight_decay: 0.1  # released code: the same as for the other weights
          batch_size: 32          # paper
          length: 128             # paper
          weight_decay: 0.1       # paper
          warmup_fraction: 0.0    # paper
          patience: 3             # our choice
          precision: fp32         # paper
          eps: 1e-6               # released code
          eps_before_bias_correction: true  # released code
        grid: {activation_lr: [1e-4, 2e-4, 5e-4, 1e-3, 5e-3, 1e-2]}  # the paper chose among these per task; its choices are not known
      - finetune: glue           # paper: RAFT with its rational functions frozen after pre-training
        tasks: [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]
        seeds: [0, 1, 2, 3, 4, 5]
        settings: {tune: fixed-activation, epochs: 10, patience: 3, lr: 5e-5, precision: fp32, eps: 1e-6, eps_before_bias_correction: true}
