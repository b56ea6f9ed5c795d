# RAFT's low-data comparison on real text, GLUE and SQuAD: estimated at half an hour on an H200 with 16 cores, a week on two CPU cores.
# Run from the folder in which your data lies:
#   actbench study run raft-text --jobs 2 --data glue=GLUE --data squad=SQUAD \
#     --set corpus.source=files --set 'corpus.files=[texts/*.txt]'
# Without --set the text is the built-in corpus; without --data GLUE and SQuAD are downloaded.
# Where it departs from RAFT: the model (raft/mini); ten times the weights' rate on GLUE and five times on SQuAD, which so small a model
# needs; bf16; five fine-tuning seeds; WNLI; and one rate, 20 epochs and a patience of 10 for the parameter-efficient modes.
name: raft-text
title: RAFT in low data, on real text
about: >-
  A small BERT with GELU and with learnable rational functions, pre-trained alike, then fine-tuned on GLUE's tasks with 100
  examples and on SQuAD 1.1 with 100 and 300 questions, as RAFT does; with rational functions also while these stay fixed. Biases
  alone are tuned of both, and biases with the functions. The epoch is chosen on examples of the training set; the development set
  is scored once. The paper has one pre-training each; six pairs
  are the fewest that can show anything, and three of them are fine-tuned.
baseline: gelu

claim:                         # stated before the runs
  text: A small BERT with learnable rational functions reaches a lower validation loss than with GELU.
  activation: raf
  model: raft-bert-mini

experiments:
  - recipe: ../../raft/mini/pretrain-bert-gelu.yaml
    axes:
      seed: [3, 4, 5]
      model:                   # the pair
        - activation: {name: gelu}
        - activation: {name: raf, degrees: [5, 4], init: gelu}
          activation_overrides: [{slot: pooler, name: raf, degrees: [5, 4], init: gelu}]
    follow_ups:
      - finetune: glue         # RAFT with its functions as pre-training left them
        seeds: [0, 1, 2, 3, 4]
        draws: shared          # as in the published runs
        settings: {tune: fixed-activation, train_size: 100, lr: 5e-4, precision: bf16, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: glue         # biases and functions, at rates of their own; a grid of one, so that it may be set beside the others
        seeds: [0, 1, 2, 3, 4]
        draws: shared
        settings: {tune: bitfit+activation, train_size: 100, activation_lr: 5e-3, activation_weight_decay: 0.1, precision: bf16, eps: 1e-6, eps_before_bias_correction: true}
        grid: {lr: [5e-3]}
      - finetune: glue
        tasks: [stsb, qnli, sst2]
        seeds: [0, 1, 2, 3, 4]
        draws: shared
        settings: {train_size: 100, lr: 5e-4, activation_lr: 5e-3, activation_weight_decay: 0.1, precision: bf16, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: glue
        tasks: [mnli, cola]
        seeds: [0, 1, 2, 3, 4]
        draws: shared
        settings: {train_size: 100, lr: 5e-4, activation_lr: 5e-4, activation_weight_decay: 0.1, precision: bf16, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: glue
        tasks: [mrpc, qqp, rte, wnli]
        seeds: [0, 1, 2, 3, 4]
        draws: shared
        settings: {train_size: 100, lr: 5e-4, activation_lr: 1e-3, activation_weight_decay: 0.1, precision: bf16, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4]
        draws: shared
        settings: {train_size: 100, lr: 5e-4, activation_lr: 5e-4, activation_weight_decay: 0.1, precision: bf16, eps_before_bias_correction: true}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4]
        draws: shared
        settings: {train_size: 300, lr: 5e-4, activation_lr: 5e-4, activation_weight_decay: 0.1, precision: bf16, eps_before_bias_correction: true}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4]
        draws: shared
        settings: {tune: fixed-activation, train_size: 100, lr: 5e-4, precision: bf16, eps_before_bias_correction: true}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4]
        draws: shared
        settings: {tune: fixed-activation, train_size: 300, lr: 5e-4, precision: bf16, eps_before_bias_correction: true}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4]
        draws: shared
        settings: {tune: bitfit+activation, train_size: 100, activation_lr: 5e-3, activation_weight_decay: 0.1, precision: bf16, eps_before_bias_correction: true}
        grid: {lr: [5e-3]}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4]
        draws: shared
        settings: {tune: bitfit+activation, train_size: 300, activation_lr: 5e-3, activation_weight_decay: 0.1, precision: bf16, eps_before_bias_correction: true}
        grid: {lr: [5e-3]}
      - finetune: glue         # biases alone
        seeds: [0, 1, 2, 3, 4]
        draws: shared
        settings: {tune: bitfit, train_size: 100, precision: bf16, eps: 1e-6, eps_before_bias_correction: true}
        grid: {lr: [5e-3]}

  - recipe: ../../raft/mini/pretrain-bert-gelu.yaml   # more pairs for what is claimed
    axes:
      seed: [6, 7, 8]
      model:
        - activation: {name: gelu}
        - activation: {name: raf, degrees: [5, 4], init: gelu}
          activation_overrides: [{slot: pooler, name: raf, degrees: [5, 4], init: gelu}]
