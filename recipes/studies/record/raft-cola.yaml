# The claims of RAFT that can be tested with a BERT for two CPU cores:
#   actbench study run raft-cola --jobs 2 --set 'corpus={source: files, files: [books]}' --data glue=GLUE
# docs/results/tests.csv has the results.
name: raft-cola
title: Do RAFT's claims hold in a small BERT?
about: >-
  A BERT of 0.76 M parameters is pre-trained with GELU and with RAF, at the learning rate that suited both in the study
  raft-local. It uses local-attention init, which is actbench's choice and not RAFT's. Each model is fine-tuned three
  times on all of CoLA, the only task that passed the check of the study raft-instruments. With six seeds, in
  raft-cola-check, CoLA does not pass that check.
baseline: gelu

claims:                        # stated before the runs; each is tested separately
  - {text: A BERT reaches a lower loss with RAF than with GELU., activation: raf}
  - {text: It then scores higher on CoLA., activation: raf, task: cola}

# One more test, also stated before the runs, and paired by seed. The learned shapes differ by layer: the last layer's
# function increases on a larger fraction of [-3, 3] than the other layers' functions do on average. The larger BERTs of
# the study raft-text show this.

experiments:
  - recipe: ../../nano/bert-local.yaml
    axes:
      seed: [510, 511, 512, 513, 514, 515]
      model.activation.name: [gelu, raf]
    follow_ups:
      - finetune: glue
        tasks: [cola]
        seeds: [0, 1, 2]
        settings: {epochs: 3, lr: 5e-4, warmup_fraction: 0.1, precision: fp32}
