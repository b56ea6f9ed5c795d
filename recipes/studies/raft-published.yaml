# RAFT's question on the BERT that it is about. Nothing is pre-trained, but the 270 fine-tunings take days on a CPU:
#   actbench study run recipes/studies/raft-published.yaml --jobs 4 --data glue=GLUE
# Without --data GLUE is downloaded. We ran about half of them, and have no pair on MRPC or RTE.
name: raft-published
title: Does a learnable activation help bert-base-uncased with 100 examples?
about: >-
  bert-base-uncased as it is, and with a rational function in the place of each GELU, which it starts equal to. Both are fine-tuned
  on 100 examples of five tasks of GLUE; the rational functions learn or stay as they start. Their rate is chosen on examples of the
  training set. In the paper the functions are there from pre-training on.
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
          lr: 5e-5             # the paper's rate for the weights with 100 examples
          activation_whiten: false  # as in RAFT's code, for which the paper's rates are meant
          activation_clip_apart: false
        grid:
          activation_lr: [1e-6, 1e-4, 2e-4, 5e-4, 1e-3, 5e-3, 1e-2]  # the paper's six, and a far lower one
      - finetune: glue
        tasks: *tasks
        seeds: *seeds
        settings: {tune: fixed-activation, train_size: 100, lr: 5e-5}
