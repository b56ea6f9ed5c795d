# Which of RAFT's tasks does pre-training improve at all, in a BERT of our size?
#   actbench study run raft-instruments --jobs 2 --set 'corpus={source: files, files: [books]}' --data glue=GLUE --data squad=SQUAD
#
# Stated before the runs. A task counts if the pre-trained model's mean score is at least 3 points above the untrained model's
# and above the best constant answer. That is about two standard errors of an accuracy on 1,000 examples.
name: raft-instruments
title: Which tasks distinguish a pre-trained BERT from an untrained one?
about: >-
  A BERT of 0.76 M parameters with GELU is fine-tuned after pre-training, and from its initial weights. A task on which
  both score alike cannot show what an activation does in pre-training.

experiments:
  - recipe: ../../nano/bert-local.yaml
    axes:
      seed: [69]
    follow_ups: &tasks         # a model so small learns little at the paper's learning rate of 5e-5
      - finetune: glue
        tasks: [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]
        seeds: [0, 1, 2]
        settings: {train_size: 100, lr: 5e-4, precision: fp32}
      - finetune: glue
        tasks: [cola, mrpc, stsb, rte]
        seeds: [0]
        settings: {epochs: 3, lr: 5e-4, warmup_fraction: 0.1, precision: fp32}
      - finetune: glue
        tasks: [sst2]
        seeds: [0]
        settings: {epochs: 1, lr: 7e-4, warmup_fraction: 0.1, precision: fp32}
      - finetune: squad
        seeds: [0]
        settings: {train_size: 3000, epochs: 1, lr: 5e-4, warmup_fraction: 0.1, precision: fp32}

  - recipe: ../../nano/bert-local.yaml
    axes:                      # an untrained model: one step at a negligible learning rate
      name: [bert-untrained]
      seed: [69]
      budget.steps: [1]
      optimizer.lr: [1e-12]
    follow_ups: *tasks
