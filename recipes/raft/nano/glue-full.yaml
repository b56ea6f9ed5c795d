# GLUE with all training examples, as in RAFT (Fang et al. 2023, arXiv 2208.14111).
# A scaled-down ../paper/glue-full.yaml: fewer seeds and epochs, and a learning rate that suits a nano model.
# Data: GLUE's TSV files, --data glue=DIR; without it, they are downloaded.
# With neither the files nor a network, use ../../studies/record/raft.yaml.
name: raft-glue-full-nano
title: RAFT on GLUE with all examples, at nano scale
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
      seed: [0, 1, 2]          # paper: one pre-training run each
    follow_ups:
      - finetune: glue
        tasks: [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]  # paper: no WNLI
        seeds: [0]  # paper: six
        settings:
          epochs: 3               # ../paper: 10
          lr: 5e-4                # paper: 5e-5, at which a nano model learns little
          activation_weight_decay: 0.1  # released code: the same as for the other weights
          batch_size: 32          # paper
          length: 128             # paper
          weight_decay: 0.1       # paper
          warmup_fraction: 0.0    # paper
          patience: 3             # our choice
          precision: fp32         # paper
          eps: 1e-6               # released code
          eps_before_bias_correction: true  # released code
        grid: {activation_lr: [5e-4, 1e-3, 5e-3]}  # ../paper: six learning rates
      - finetune: glue           # paper: RAFT with its rational functions frozen after pre-training
        tasks: [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]
        seeds: [0]
        settings: {tune: fixed-activation, epochs: 3, patience: 3, lr: 5e-4, precision: fp32, eps: 1e-6, eps_before_bias_correction: true}
