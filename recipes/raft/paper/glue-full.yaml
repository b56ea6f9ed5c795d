# GLUE with all training examples, as RAFT fine-tunes (Fang et al. 2023, arXiv 2208.14111).
# Data: GLUE's TSV files, --data glue=DIR; without it, they are downloaded.
# The vocab.txt of bert-large-uncased must be in the working folder.
# We have never run this study at its full size, and have no results of it.
name: raft-glue-full
title: RAFT on GLUE with all examples
about: >-
  BERT with GELU and with learnable rational functions, pre-trained alike, fine-tuned on GLUE's tasks. The
  epoch is chosen on examples of the training set; the development set is scored once.
baseline: gelu
comparisons:                   # whether the functions should go on learning
  - {activation: raf (pooler raf), against: 'raf (pooler raf, tune=fixed-activation)'}

experiments:
  - recipe: pretrain-bert-gelu.yaml
    axes:
      model:                   # the pair: each as its own pretrain-bert-*.yaml has it
        - activation: {name: gelu}
        - activation: {name: raf, degrees: [5, 4], init: gelu}
          activation_overrides: [{slot: pooler, name: raf, degrees: [5, 4], init: gelu}]
      seed: [0]                # paper: one pre-training each. Six or more can show a difference between activations
    follow_ups:
      - finetune: glue
        tasks: [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]  # paper: no WNLI
        seeds: [0, 1, 2, 3, 4, 5]  # paper: six
        settings:
          epochs: 10              # our choice; the paper's is not known
          lr: 5e-5                # as in low data
          activation_weight_decay: 0.1  # released code: as of all else
          batch_size: 32          # paper
          length: 128             # paper
          weight_decay: 0.1       # paper
          warmup_fraction: 0.0    # paper
          patience: 3             # our choice
          precision: fp32         # paper
          eps: 1e-6               # released code
          eps_before_bias_correction: true  # released code
        grid: {activation_lr: [1e-4, 2e-4, 5e-4, 1e-3, 5e-3, 1e-2]}  # the paper chose by task among these; what, is not known
      - finetune: glue           # paper: RAFT with its functions as pre-training left them
        tasks: [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]
        seeds: [0, 1, 2, 3, 4, 5]
        settings: {tune: fixed-activation, epochs: 10, patience: 3, lr: 5e-5, precision: fp32, eps: 1e-6, eps_before_bias_correction: true}
