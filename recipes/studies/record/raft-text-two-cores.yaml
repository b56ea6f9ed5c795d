# raft-text.yaml for two CPU cores: one pair, as the paper has one, without biases alone and without a claim. Three hours on two cores with AMX.
# Run from the folder in which your data lies:
#   actbench study run raft-text-two-cores --jobs 2 --data glue=GLUE --data squad=SQUAD \
#     --set corpus.source=files --set 'corpus.files=[texts/*.txt]'
# Without --set the text is the built-in corpus; without --data GLUE and SQuAD are downloaded.
# It departs from RAFT where raft-text.yaml does, but has bf16 only where that is faster.
name: raft-text-two-cores
title: RAFT in low data, on real text, on two cores
about: >-
  A small BERT with GELU and with learnable rational functions, pre-trained alike, then fine-tuned on GLUE's tasks with 100
  examples and on SQuAD 1.1 with 100 and 300 questions, as RAFT does; with rational functions also while these stay fixed, and with
  biases and functions alone. The epoch is chosen on examples of the training set; the development set is scored once.
baseline: gelu
comparisons:                   # whether the functions should go on learning
  - {activation: raf (pooler raf), against: 'raf (pooler raf, tune=fixed-activation)'}

experiments:
  - recipe: ../../raft/mini/pretrain-bert-gelu.yaml
    axes:
      seed: [0]
      model:                   # the pair
        - activation: {name: gelu}
        - activation: {name: raf, degrees: [5, 4], init: gelu}
          activation_overrides: [{slot: pooler, name: raf, degrees: [5, 4], init: gelu}]
    follow_ups:                # rates as in raft-text.yaml
      - finetune: glue
        tasks: [stsb, qnli, sst2]
        seeds: &seeds [0, 1, 2, 3, 4]
        settings: {train_size: 100, lr: 5e-4, activation_lr: 5e-3, activation_weight_decay: 0.1, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: glue
        tasks: [mnli, cola]
        seeds: *seeds
        settings: {train_size: 100, lr: 5e-4, activation_lr: 5e-4, activation_weight_decay: 0.1, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: glue
        tasks: [mrpc, qqp, rte, wnli]
        seeds: *seeds
        settings: {train_size: 100, lr: 5e-4, activation_lr: 1e-3, activation_weight_decay: 0.1, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: glue         # RAFT with its functions as pre-training left them
        seeds: *seeds
        settings: {tune: fixed-activation, train_size: 100, lr: 5e-4, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: glue         # biases and functions, at rates of their own; a grid of one, so that it may be set beside the others
        seeds: *seeds
        settings: {tune: bitfit+activation, train_size: 100, activation_lr: 5e-3, activation_weight_decay: 0.1, eps: 1e-6, eps_before_bias_correction: true}
        grid: {lr: [5e-3]}
      - finetune: squad
        seeds: *seeds
        settings: {train_size: 100, lr: 5e-4, activation_lr: 5e-4, activation_weight_decay: 0.1, eps_before_bias_correction: true}
      - finetune: squad
        seeds: *seeds
        settings: {train_size: 300, lr: 5e-4, activation_lr: 5e-4, activation_weight_decay: 0.1, eps_before_bias_correction: true}
      - finetune: squad
        seeds: *seeds
        settings: {tune: fixed-activation, train_size: 100, lr: 5e-4, eps_before_bias_correction: true}
      - finetune: squad
        seeds: *seeds
        settings: {tune: fixed-activation, train_size: 300, lr: 5e-4, eps_before_bias_correction: true}
      - finetune: squad
        seeds: *seeds
        settings: {tune: bitfit+activation, train_size: 100, activation_lr: 5e-3, activation_weight_decay: 0.1, eps_before_bias_correction: true}
        grid: {lr: [5e-3]}
      - finetune: squad
        seeds: *seeds
        settings: {tune: bitfit+activation, train_size: 300, activation_lr: 5e-3, activation_weight_decay: 0.1, eps_before_bias_correction: true}
        grid: {lr: [5e-3]}
