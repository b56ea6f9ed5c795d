# Does RAF help a BERT on GLUE and SQuAD, as RAFT claims?
#   actbench study run raft-tasks --jobs 2 --set 'corpus={source: files, files: [books]}' --data glue=GLUE --data squad=SQUAD
#
# All tests were stated before the runs. Each is a paired t-test with a 95% confidence interval. The unit is the
# pre-training seed, whose fine-tuning runs are averaged. There are three settings: GLUE with 100 examples, GLUE with
# all examples, and SQuAD with all examples.
#
# 1. A task counts in a setting if GELU's mean score is at least 3 points above the untrained model's, and above the
#    majority-class score. A setting's score is the mean over its tasks that count.
# 2. A setting can distinguish better from worse pre-training if GELU scores significantly lower after a quarter of the
#    steps. In a setting that cannot, a tie between RAF and GELU gets no verdict.
# 3. RAF has a lower loss than GELU, and a higher score in each setting. Each of the four is tested separately. The mean
#    of all eight tasks is given too. Its confidence interval with 100 examples is compared with the paper's +5.71, and
#    SQuAD's with +2.05.
# 4. RAF scores higher if it is trained during fine-tuning than if it is frozen. The three settings are corrected
#    together.
# 5. The learned shapes differ by layer, according to the test that raft-length.yaml states.
#
# In the published runs, all pairs shared their subsets of the training examples. A rerun gives each pair its own.
name: raft-tasks
title: Does RAF help a BERT on downstream tasks?
about: >-
  A BERT of 0.56 M parameters is pre-trained on 15 tokens per parameter with GELU and with RAF, each at its own learning
  rate, and is fine-tuned on GLUE and SQuAD. Two controls with GELU show whether the tasks are sensitive to
  pre-training: one has a quarter of the steps, and the other is untrained. The model's initialisation, its pooling and
  the repeated spans in its training sequences (`batch.echo`) are actbench's choices, and not RAFT's.
baseline: gelu
comparisons:                   # should the rational functions stay trainable in fine-tuning?
  - {activation: raf (pooler raf init=tanh), against: 'raf (pooler raf init=tanh, tune=fixed-activation)'}

claims:
  - {text: A BERT reaches a lower loss with RAF than with GELU., activation: raf (pooler raf init=tanh), model: bert-pairs-long}
  - {text: It then scores higher on SQuAD., activation: raf (pooler raf init=tanh), model: bert-pairs-long, task: squad}

experiments:
  - recipe: ../nano/bert-pairs-long.yaml
    axes:
      seed: &seeds [920, 921, 922, 923, 924, 925]
      model:
        - activation: {name: gelu}
        - activation: {name: raf}
          # RAFT has a RAF in the pooler too. Ours is initialised to the tanh that it replaces, so both models start
          # alike.
          activation_overrides: [{slot: pooler, name: raf, init: tanh}]
    grid: &rates {optimizer.lr: [2.5e-3, 5e-3, 1e-2]}
    follow_ups:
      - &few
        finetune: glue
        tasks: &tasks [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]
        seeds: [0, 1, 2]
        settings: {train_size: 100, precision: fp32}
      - &all
        finetune: glue
        tasks: *tasks
        seeds: [0]
        settings: {epochs: 2, warmup_fraction: 0.1, precision: fp32}
      - &squad
        finetune: squad
        seeds: [0]
        settings: {epochs: 1, batch_size: 16, warmup_fraction: 0.1, precision: fp32}
      - finetune: glue
        tasks: *tasks
        seeds: [0, 1, 2]
        settings: {tune: fixed-activation, train_size: 100, precision: fp32}
      - finetune: glue
        tasks: *tasks
        seeds: [0]
        settings: {tune: fixed-activation, epochs: 2, warmup_fraction: 0.1, precision: fp32}
      - finetune: squad
        seeds: [0]
        settings: {tune: fixed-activation, epochs: 1, batch_size: 16, warmup_fraction: 0.1, precision: fp32}

  - recipe: ../nano/bert-pairs-long.yaml
    axes:
      name: [bert-pairs-quarter]
      seed: *seeds
      budget.steps: [1050]
    grid: *rates
    follow_ups: [*few, *all, *squad]

  - recipe: ../nano/bert-pairs-long.yaml
    axes:                      # an untrained model: one step at a negligible learning rate
      name: [bert-untrained]
      seed: *seeds
      budget.steps: [1]
      optimizer.lr: [1e-12]
      hardware.compile: [never]
    follow_ups: [*few, *all, *squad]
