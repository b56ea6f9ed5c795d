# RAFT's claims in a nano BERT with local-attention init, on a real corpus and two GLUE tasks:
#   actbench study run raft-local --jobs 2 --set 'corpus={source: files, files: [books]}' --data glue=GLUE
# docs/results.md says how to get the books. Without --set, the built-in corpus is used.
# Without --data, GLUE is downloaded.
#
# In the published runs, all pairs shared their subsets of the training examples. A rerun gives each pair its own.
name: raft-local
title: Does RAF help a BERT without a loss plateau, in pre-training and on GLUE?
about: >-
  A BERT of 0.76 M parameters is pre-trained with GELU and with RAF, each at its own learning rate, tuned on a separate
  seed. It uses local-attention init, which is actbench's choice and not RAFT's. Each model is then fine-tuned once on
  each task, with thousands of examples, because a model this small learns nothing from RAFT's 100.
baseline: gelu

claims:                        # stated before the runs; each is tested separately
  - {text: "RAFT: a BERT reaches a lower validation loss with RAF than with GELU.", activation: raf}
  - {text: "RAFT: it then scores higher on SST-2.", activation: raf, task: sst2}
  - {text: "RAFT: it then scores higher on QQP.", activation: raf, task: qqp}

experiments:
  - recipe: ../../nano/bert-local.yaml
    axes:
      seed: [70, 71, 72, 73, 74, 75]
      model.activation.name: [gelu, raf]
    grid:
      optimizer.lr: [1.5e-3, 3e-3, 6e-3]
    follow_ups:                # the settings were chosen with GELU alone, on other seeds
      - finetune: glue
        tasks: [sst2]
        seeds: [0]
        settings: {train_size: 20000, epochs: 1, lr: 7e-4, warmup_fraction: 0.1, precision: fp32}
      - finetune: glue
        tasks: [qqp]
        seeds: [0]
        settings: {train_size: 6700, epochs: 2, lr: 5e-4, warmup_fraction: 0.1, precision: fp32}
