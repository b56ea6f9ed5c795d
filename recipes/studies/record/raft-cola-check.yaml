# CoLA passed the check of the study raft-instruments with one seed. This repeats that check with six:
#   actbench study run raft-cola-check --jobs 2 --set 'corpus={source: files, files: [books]}' --data glue=GLUE
#
# The rule is the same: CoLA counts if pre-training gains at least 3 points. The pre-trained models are those of the study
# raft-cola, and their scores were known when this file was written. The untrained models' scores were not.
name: raft-cola-check
title: Does CoLA distinguish a pre-trained BERT from an untrained one?
about: >-
  Six BERTs of 0.76 M parameters with GELU are fine-tuned three times on all of CoLA, after pre-training and from their
  initial weights.

experiments:
  - recipe: ../../nano/bert-local.yaml
    axes:
      seed: &seeds [510, 511, 512, 513, 514, 515]
    follow_ups: &cola
      - finetune: glue
        tasks: [cola]
        seeds: [0, 1, 2]
        settings: {epochs: 3, lr: 5e-4, warmup_fraction: 0.1, precision: fp32}

  - recipe: ../../nano/bert-local.yaml
    axes:                      # an untrained model: one step at a negligible learning rate
      name: [bert-untrained]
      seed: *seeds
      budget.steps: [1]
      optimizer.lr: [1e-12]
    follow_ups: *cola
