# RAFT's question, on the published BERT-base. Nothing is pre-trained, but the 270 fine-tuning runs take days on a CPU:
#   actbench study run recipes/studies/raft-published.yaml --jobs 4 --data glue=GLUE
# Without --data GLUE is downloaded. We ran about half of them, and have no pair on MRPC or RTE.
name: raft-published
title: Does a learnable activation help bert-base-uncased with 100 examples?
about: >-
  bert-base-uncased is compared with a copy in which each GELU is replaced by a rational function initialised to GELU.
  Both are fine-tuned on 100 examples of five GLUE tasks, with the rational functions either trained or frozen. The
  functions' learning rate is chosen on examples held out from the training set. In the paper, the rational functions
  are already present during pre-training.
baseline: gelu

experiments:
  - recipe: hf:bert-base-uncased
    axes:
      model.activation.name: [gelu, raf]
    follow_ups:
      - finetune: glue
        tasks: &tasks [sst2, mrpc, rte, qnli, stsb]
        seeds: &seeds [0, 1, 2, 3, 4, 5]
        settings:
          train_size: 100
          lr: 5e-5             # the paper's learning rate for the weights with 100 examples
          activation_whiten: false  # as in RAFT's code, for which the paper's learning rates are meant
          activation_clip_apart: false
        grid:
          activation_lr: [1e-6, 1e-4, 2e-4, 5e-4, 1e-3, 5e-3, 1e-2]  # the paper's six, and a far lower one
      - finetune: glue
        tasks: *tasks
        seeds: *seeds
        settings: {tune: fixed-activation, train_size: 100, lr: 5e-5}
