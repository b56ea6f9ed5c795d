# RAFT's table of GLUE with 100 examples (Fang et al. 2023, arXiv 2208.14111), for a laptop. --add adds your activation:
#   actbench study run raft-glue --jobs 2 --add mine.py:x_gelu --data glue=GLUE
# Without --data GLUE is downloaded. raft-paper has the paper's size and settings.
name: raft-glue
title: GLUE with 100 examples, in a small BERT
about: >-
  A BERT of 0.56 M parameters is pre-trained with each activation on six seeds, and is then fine-tuned on 100 examples
  of each of RAFT's eight tasks. Each seed has its own random subset of the training examples. An untrained model shows
  what pre-training adds. All activations use the learning rate that suits GELU. The pooler keeps its tanh, which RAFT
  also replaces with a RAF.
baseline: gelu

claim:
  text: RAF scores higher on GLUE with 100 examples
  paper: +5.71 points
  activation: raf
  model: bert-pairs
  task: glue
  train_size: 100

experiments:
  - recipe: ../nano/bert-pairs.yaml
    axes:
      model.activation.name: [gelu, raf]
      seed: &seeds [1210, 1211, 1212, 1213, 1214, 1215]
      hardware.compile: [auto]  # an activation's six runs share their compiled code
    follow_ups: &tasks
      - finetune: glue
        tasks: [cola, sst2, mrpc, stsb, qqp, mnli, qnli, rte]
        seeds: [0]
        settings: {train_size: 100, precision: fp32}

  - recipe: ../nano/bert-pairs.yaml
    axes:                      # the untrained control: one step at a negligible learning rate
      name: [bert-untrained]
      model.activation.name: [gelu]
      seed: *seeds
      budget.steps: [1]
      optimizer.lr: [1e-12]
    follow_ups: *tasks
