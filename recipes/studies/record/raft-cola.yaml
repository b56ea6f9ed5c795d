# RAFT's claims that a BERT for two CPU cores can test:
#   actbench study run raft-cola --jobs 2 --set 'corpus={source: files, files: [books]}' --data glue=GLUE
# docs/results/tests.csv has the results.
name: raft-cola
title: Do RAFT's claims hold in a small BERT?
about: >-
  A BERT of 0.76 M parameters is pre-trained with GELU and with RAF, at the rate that suited both in the study raft-local. Its
  attention starts local; that start is actbench's, and not RAFT's. Each model is fine-tuned three times on all of CoLA, the
  one task that passed the check of the study raft-instruments. With six seeds, in raft-cola-check, it does not pass.
baseline: gelu

claims:                        # stated before the runs; each is tested alone
  - {text: A BERT reaches a lower loss with RAF than with GELU., activation: raf}
  - {text: It then scores higher on CoLA., activation: raf, task: cola}

# One more test, stated before the runs too, and paired by seed. The learned shapes differ by layer: the last layer's function
# rises on a larger share of [-3, 3] than the others do on average. That is what the larger BERTs of the study raft-text show.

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
