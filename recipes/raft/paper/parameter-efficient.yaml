# Parameter-efficient fine-tuning with 100 examples per task, as in RAFT (Fang et al. 2023, arXiv 2208.14111).
# Data: GLUE's TSV files, --data glue=DIR; without it, they are downloaded.
# Learning rates, epochs and patience follow the released scripts in scripts/finetune/bitfit. Each script is set up for
# one task, so where they differ, the learning rate is chosen among theirs on the selection set.
# `epochs` is a one-value grid, so that modes with 20 and 30 epochs can still be compared.
# We have never run this study at its full size, and have no results for it.
name: raft-parameter-efficient
title: Parameter-efficient fine-tuning of RAFT on GLUE with 100 examples
about: >-
  BERTs with GELU and with learnable rational functions are pre-trained in the same way, and fine-tuned on GLUE with 100
  examples. Fine-tuning trains only the biases, only the rational functions, both, or nine randomly chosen biases per
  rational function.
baseline: gelu (tune=bitfit)

experiments:
  - recipe: pretrain-bert-gelu.yaml
    axes:
      model:                   # the two models, as in pretrain-bert-gelu.yaml and pretrain-bert-raf.yaml
        - activation: {name: gelu}
        - activation: {name: raf, degrees: [5, 4], init: gelu}
          activation_overrides: [{slot: pooler, name: raf, degrees: [5, 4], init: gelu}]
      seed: [0]                # paper: one pre-training run each. A verdict needs two seeds or more
    follow_ups:
      - finetune: glue         # BitFit: biases and the classifier
        tasks: &tasks [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]
        seeds: &seeds [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
        settings: {tune: bitfit, train_size: 100, patience: 20, eps: 1e-6, eps_before_bias_correction: true, precision: fp32}
        grid: {epochs: [20], lr: [5e-3]}
      - finetune: glue         # the rational functions and the classifier; only for models that have them
        tasks: *tasks
        seeds: *seeds
        settings: {tune: activation, train_size: 100, activation_weight_decay: 0.1, patience: 20, eps: 1e-6, eps_before_bias_correction: true, precision: fp32}
        grid: &with_functions
          epochs: [30]
          lr: [5e-3, 1e-2]     # for the classifier; released script: 5e-3 on 100 examples of CoLA
          activation_lr: [5e-4, 1e-3, 5e-3]  # released script: 1e-3 on that task
      - finetune: glue         # both; the released code has this mode but no script for it
        tasks: *tasks
        seeds: *seeds
        settings: {tune: bitfit+activation, train_size: 100, activation_weight_decay: 0.1, patience: 20, eps: 1e-6, eps_before_bias_correction: true, precision: fp32}
        grid: *with_functions
      - finetune: glue         # released code: 117 random biases, 9 for each of the 13 RAFs; a RAF has 10 coefficients
        tasks: *tasks
        seeds: *seeds
        settings: {tune: 'random-bias:117', train_size: 100, patience: 20, eps: 1e-6, eps_before_bias_correction: true, precision: fp32}
        grid:
          epochs: [30]
          lr: [5e-3, 1e-2]     # released script: 1e-2 on 100 examples of RTE
