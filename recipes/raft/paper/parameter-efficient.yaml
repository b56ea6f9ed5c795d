# Parameter-efficient fine-tuning with 100 examples a task, as RAFT does (Fang et al. 2023, arXiv 2208.14111).
# Data: GLUE's TSV files, --data glue=DIR; without it, they are downloaded.
# Rates, epochs and patience are those of the released scripts in scripts/finetune/bitfit. Each script is set up for one task, so where
# they differ the selection set chooses among their rates. `epochs` is a grid of one, so that modes of 20 and 30 epochs are compared.
# We have never run this study at its full size, and have no results of it.
name: raft-parameter-efficient
title: Tuning little of RAFT on GLUE with 100 examples
about: >-
  BERT with GELU and with learnable rational functions, pre-trained alike, fine-tuned on GLUE's tasks with 100 examples: only biases, only the
  functions, both, or nine single biases for each function.
baseline: gelu (tune=bitfit)

experiments:
  - recipe: pretrain-bert-gelu.yaml
    axes:
      model:                   # the pair: each as its own pretrain-bert-*.yaml has it
        - activation: {name: gelu}
        - activation: {name: raf, degrees: [5, 4], init: gelu}
          activation_overrides: [{slot: pooler, name: raf, degrees: [5, 4], init: gelu}]
      seed: [0]                # paper: one pre-training each. Six or more can show a difference between activations
    follow_ups:
      - finetune: glue         # BitFit: biases and the classifier
        tasks: &tasks [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]
        seeds: &seeds [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
        settings: {tune: bitfit, train_size: 100, patience: 20, eps: 1e-6, eps_before_bias_correction: true, precision: fp32}
        grid: {epochs: [20], lr: [5e-3]}
      - finetune: glue         # the functions and the classifier; for models that have some
        tasks: *tasks
        seeds: *seeds
        settings: {tune: activation, train_size: 100, activation_weight_decay: 0.1, patience: 20, eps: 1e-6, eps_before_bias_correction: true, precision: fp32}
        grid: &with_functions
          epochs: [30]
          lr: [5e-3, 1e-2]     # the classifier's; released script: 5e-3 on 100 examples of CoLA
          activation_lr: [5e-4, 1e-3, 5e-3]  # released script: 1e-3 there
      - finetune: glue         # both; the released code has this mode but no script for it
        tasks: *tasks
        seeds: *seeds
        settings: {tune: bitfit+activation, train_size: 100, activation_weight_decay: 0.1, patience: 20, eps: 1e-6, eps_before_bias_correction: true, precision: fp32}
        grid: *with_functions
      - finetune: glue         # released code: 117, 9 for each of 13 functions; they have 10 coefficients each
        tasks: *tasks
        seeds: *seeds
        settings: {tune: 'random-bias:117', train_size: 100, patience: 20, eps: 1e-6, eps_before_bias_correction: true, precision: fp32}
        grid:
          epochs: [30]
          lr: [5e-3, 1e-2]     # released script: 1e-2 on 100 examples of RTE
