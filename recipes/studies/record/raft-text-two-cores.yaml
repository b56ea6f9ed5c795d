# raft-text.yaml for two CPU cores: one pair as in the paper, no bias-only fine-tuning and no claim. It takes three
# hours on two cores with AMX.
# Run it from the folder that holds your data:
#   actbench study run raft-text-two-cores --jobs 2 --data glue=GLUE --data squad=SQUAD \
#     --set corpus.source=files --set 'corpus.files=[texts/*.txt]'
# Without --set, the built-in corpus is used; without --data GLUE and SQuAD are downloaded.
# It departs from RAFT where raft-text.yaml does, but has bf16 only where that is faster.
name: raft-text-two-cores
title: Low-data RAFT on a real corpus, on two cores
about: >-
  Small BERTs with GELU and with learnable rational functions are pre-trained in the same way. As in RAFT, they are then
  fine-tuned on GLUE with 100 examples and on SQuAD 1.1 with 100 and 300 questions. The model with rational functions is
  also fine-tuned with those functions frozen, and with only its biases and those functions trainable. The best epoch is
  chosen on examples held out from the training set, and the development set is scored once.
baseline: gelu
comparisons:                   # should the rational functions stay trainable in fine-tuning?
  - {activation: raf (pooler raf), against: 'raf (pooler raf, tune=fixed-activation)'}

experiments:
  - recipe: ../../raft/mini/pretrain-bert-gelu.yaml
    axes:
      seed: [0]
      model:                   # the pair
        - activation: {name: gelu}
        - activation: {name: raf, degrees: [5, 4], init: gelu}
          activation_overrides: [{slot: pooler, name: raf, degrees: [5, 4], init: gelu}]
    follow_ups:                # learning rates as in raft-text.yaml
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
      - finetune: glue         # RAFT with its rational functions frozen after pre-training
        seeds: *seeds
        settings: {tune: fixed-activation, train_size: 100, lr: 5e-4, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: glue         # biases and rational functions; lr is a one-value grid, so that this mode is still compared with the others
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
