# Repeats the 100-example experiment of raft-tasks. There all pairs shared three random subsets of the training
# examples; here each pair has five of its own.
#   python -m actbench.data.books
#   actbench study run raft-draws --jobs 2 --set 'corpus={source: files, files: [books]}' --data glue=GLUE
#
# Stated before the runs, and after the results of raft-tasks were known. No seed or subset of that study is used again.
# The unit is the pre-training seed, whose five fine-tuning runs on a task are averaged. So the confidence interval
# includes the variance between training subsets; the development sets are fixed. We expect an interval of about ±0.5
# points: in raft-tasks the difference on one subset has an sd of about 1 point, the seed adds nothing to that, and here
# there are 30 subsets.
#
# 1. RAF has a higher mean over all eight tasks than GELU. This is the only claim: a paired t-test with a 95% confidence
#    interval.
# 2. The paper's +5.71 is ruled out at this size if that interval lies below it.
# 3. Neither result says anything about pre-training unless GELU's mean is at least 3 points above the untrained
#    model's.
# 4. Single tasks and the loss are reported, and corrected together. No task is left out and no seed added afterwards.
# 5. A failed run is retried. If it fails again, its pair is dropped: that subset of that task or, for a pre-training
#    run, the seed. Five seeds give no verdict.
name: raft-draws
title: Does RAF help with 100 examples, across random subsets of the training data?
about: >-
  A BERT of 0.56 M parameters is pre-trained on 15 tokens per parameter with GELU and with RAF. It is then fine-tuned
  five times on 100 examples of each of RAFT's eight tasks. Each pair has its own random subsets of the training
  examples. An untrained model shows what pre-training adds. The model's initialisation, its pooling and the repeated
  spans in its training sequences (`batch.echo`) are actbench's choices, and not RAFT's.
baseline: gelu

claim:
  text: RAF scores higher on GLUE with 100 examples
  paper: +5.71 points
  activation: raf (pooler raf init=tanh)
  model: bert-pairs-long
  task: glue
  train_size: 100

experiments:
  - recipe: ../../nano/bert-pairs-long.yaml
    axes:
      seed: &seeds [1200, 1201, 1202, 1203, 1204, 1205]
      model:
        - activation: {name: gelu}
        - activation: {name: raf}
          activation_overrides: [{slot: pooler, name: raf, init: tanh}]
      optimizer.lr: [5e-3]     # the grid of raft-tasks chose it for both
    follow_ups: &tasks
      - finetune: glue
        tasks: [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]
        seeds: [0, 1, 2, 3, 4]
        settings: {train_size: 100, precision: fp32}

  - recipe: ../../nano/bert-pairs-long.yaml
    axes:                      # the untrained control: one step at a negligible learning rate
      name: [bert-untrained]
      seed: *seeds
      budget.steps: [1]
      optimizer.lr: [1e-12]
      hardware.compile: [never]
    follow_ups: *tasks
