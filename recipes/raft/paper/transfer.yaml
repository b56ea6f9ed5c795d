# Zero-shot transfer, as in RAFT: from MNLI to SNLI, and from SQuAD to TriviaQA (Fang et al. 2023, arXiv 2208.14111).
# Data: GLUE's and SQuAD's files, --data glue=DIR --data squad=DIR (or they are downloaded); SNLI's test set and TriviaQA's verified
# web development set in SQuAD's format, --data snli=FILE --data triviaqa=FILE.
# We have never run this study at its full size, and have no results for it.
name: raft-transfer
title: RAFT on tasks it was not trained on
about: >-
  BERTs with GELU and with learnable rational functions are pre-trained in the same way, and fine-tuned on MNLI and
  SQuAD. They are then tested on SNLI and TriviaQA without further training.
baseline: gelu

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
        tasks: [mnli]
        seeds: [0, 1, 2, 3, 4, 5]
        settings:
          epochs: 10              # our choice; the paper's is not known
          lr: 5e-5                # as in the low-data setting
          activation_weight_decay: 0.1  # released code: the same as for the other weights
          activation_lr: 5e-4     # paper
          patience: 3             # our choice
          precision: fp32         # paper
          eps: 1e-6               # released code
          eps_before_bias_correction: true  # released code
        transfer:
          - {task: snli, data: snli_1.0_test.jsonl}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4, 5]
        settings:
          epochs: 10              # paper
          lr: 1e-4                # paper
          activation_weight_decay: 0.1
          activation_lr: 5e-4     # paper, in most settings
          precision: fp32         # paper
          eps_before_bias_correction: true  # released code, with an eps of 1e-8
        transfer:
          - {task: triviaqa, data: triviaqa-verified-web-dev.json}
