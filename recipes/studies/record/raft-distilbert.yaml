# raft-published.yaml's question for a CPU: half the layers, half the epochs, and the paper's learning rate for the weights.
#   actbench study run raft-distilbert --jobs 2 --only sst2
# GLUE is downloaded, or read from --data glue=DIR. SST-2 is the quickest task: the others have longer texts.
name: raft-distilbert
title: Does a learnable activation help DistilBERT with 100 examples?
about: >-
  distilbert-base-uncased is compared with a copy in which each GELU is replaced by a rational function initialised to
  GELU. Both are fine-tuned on 100 examples, with the rational functions either trained or frozen. The functions'
  learning rate is chosen on examples held out from the training set.
baseline: gelu

experiments:
  - recipe: hf:distilbert-base-uncased
    axes:
      model.activation.name: [gelu, raf]
    follow_ups:
      - finetune: glue
        tasks: &tasks [sst2, mrpc, rte, qnli, stsb]
        seeds: &seeds [0, 1, 2, 3, 4, 5]
        settings:
          train_size: 100
          epochs: 10
          lr: 5e-5
          activation_whiten: false  # as in RAFT's code, for which the paper's learning rates are meant
          activation_clip_apart: false
        grid:
          activation_lr: [1e-6, 1e-4, 5e-3]  # the paper's lowest is 1e-4, and its choice for SST-2, QNLI and STS-B 5e-3
      - finetune: glue
        tasks: *tasks
        seeds: *seeds
        settings: {tune: fixed-activation, train_size: 100, epochs: 10, lr: 5e-5}
