# Does the README's BERT learn STS-B, and does pre-training improve its score?
#   actbench study run bert-pairs --jobs 2 --data glue=GLUE
#
# Stated before the runs. The recipe aims at a Spearman correlation of 60 with 100 examples, and of 75 with all.
# It was chosen on seed 0 and on the selection set; neither these seeds nor the development set were used for that.
name: bert-pairs
title: Does a BERT that pre-trains in three minutes learn to compare two texts?
about: >-
  A BERT of 0.56 M parameters with GELU is fine-tuned on STS-B, both after pre-training and from its initial weights.

experiments:
  - recipe: ../nano/bert-pairs.yaml
    axes:
      seed: [900, 901, 902]
    follow_ups: &tasks
      - finetune: glue
        tasks: [stsb]
        seeds: [0, 1]
        settings: {train_size: 100, precision: fp32}
      - finetune: glue
        tasks: [stsb]
        seeds: [0]
        settings: {epochs: 2, precision: fp32}

  - recipe: ../nano/bert-pairs.yaml
    axes:                      # an untrained model: one step at a negligible learning rate
      name: [bert-untrained]
      seed: [900, 901, 902]
      budget.steps: [1]
      optimizer.lr: [1e-12]
    follow_ups: *tasks
