# RAFT's low-data comparison on a real corpus, GLUE and SQuAD. We estimate half an hour on an H200 with 16 cores, or a
# week on two CPU cores.
# Run it from the folder that holds your data:
#   actbench study run raft-text --jobs 2 --data glue=GLUE --data squad=SQUAD \
#     --set corpus.source=files --set 'corpus.files=[texts/*.txt]'
# Without --set, the built-in corpus is used; without --data GLUE and SQuAD are downloaded.
# Where it departs from RAFT: the model (raft/mini); ten times the weights' learning rate on GLUE and five times on
# SQuAD, which so small a model needs; bf16; five fine-tuning seeds; WNLI; and one learning rate, 20 epochs and a
# patience of 10 for the parameter-efficient modes.
#
# In the published runs, all pairs shared their subsets of the training examples. A rerun gives each pair its own.
name: raft-text
title: Low-data RAFT on a real corpus
about: >-
  Small BERTs with GELU and with learnable rational functions are pre-trained in the same way. As in RAFT, they are then
  fine-tuned on GLUE with 100 examples and on SQuAD 1.1 with 100 and 300 questions. The rational functions are either
  trained or frozen. Both models are also fine-tuned with only their biases trainable, and the RAF model with its biases
  and rational functions. The best epoch is chosen on examples held out from the training set, and the development set
  is scored once. The paper pre-trains each model once. Here there are six pairs,
  and three of them are fine-tuned.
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
      - finetune: glue         # RAFT with its rational functions frozen after pre-training
        seeds: [0, 1, 2, 3, 4]
        settings: {tune: fixed-activation, train_size: 100, lr: 5e-4, precision: bf16, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: glue         # biases and rational functions; lr is a one-value grid, so that this mode is still compared with the others
        seeds: [0, 1, 2, 3, 4]
        settings: {tune: bitfit+activation, train_size: 100, activation_lr: 5e-3, activation_weight_decay: 0.1, precision: bf16, eps: 1e-6, eps_before_bias_correction: true}
        grid: {lr: [5e-3]}
      - finetune: glue
        tasks: [stsb, qnli, sst2]
        seeds: [0, 1, 2, 3, 4]
        settings: {train_size: 100, lr: 5e-4, activation_lr: 5e-3, activation_weight_decay: 0.1, precision: bf16, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: glue
        tasks: [mnli, cola]
        seeds: [0, 1, 2, 3, 4]
        settings: {train_size: 100, lr: 5e-4, activation_lr: 5e-4, activation_weight_decay: 0.1, precision: bf16, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: glue
        tasks: [mrpc, qqp, rte, wnli]
        seeds: [0, 1, 2, 3, 4]
        settings: {train_size: 100, lr: 5e-4, activation_lr: 1e-3, activation_weight_decay: 0.1, precision: bf16, eps: 1e-6, eps_before_bias_correction: true}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4]
        settings: {train_size: 100, lr: 5e-4, activation_lr: 5e-4, activation_weight_decay: 0.1, precision: bf16, eps_before_bias_correction: true}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4]
        settings: {train_size: 300, lr: 5e-4, activation_lr: 5e-4, activation_weight_decay: 0.1, precision: bf16, eps_before_bias_correction: true}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4]
        settings: {tune: fixed-activation, train_size: 100, lr: 5e-4, precision: bf16, eps_before_bias_correction: true}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4]
        settings: {tune: fixed-activation, train_size: 300, lr: 5e-4, precision: bf16, eps_before_bias_correction: true}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4]
        settings: {tune: bitfit+activation, train_size: 100, activation_lr: 5e-3, activation_weight_decay: 0.1, precision: bf16, eps_before_bias_correction: true}
        grid: {lr: [5e-3]}
      - finetune: squad
        seeds: [0, 1, 2, 3, 4]
        settings: {tune: bitfit+activation, train_size: 300, activation_lr: 5e-3, activation_weight_decay: 0.1, precision: bf16, eps_before_bias_correction: true}
        grid: {lr: [5e-3]}
      - finetune: glue         # biases alone
        seeds: [0, 1, 2, 3, 4]
        settings: {tune: bitfit, train_size: 100, precision: bf16, eps: 1e-6, eps_before_bias_correction: true}
        grid: {lr: [5e-3]}

  - recipe: ../../raft/mini/pretrain-bert-gelu.yaml   # three more pairs, for the claim on the loss
    axes:
      seed: [6, 7, 8]
      model:
        - activation: {name: gelu}
        - activation: {name: raf, degrees: [5, 4], init: gelu}
          activation_overrides: [{slot: pooler, name: raf, degrees: [5, 4], init: gelu}]
