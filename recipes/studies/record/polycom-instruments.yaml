# Which zero-shot tasks does pre-training improve at all, in a GPT of our size?
#   actbench study run polycom-instruments --jobs 2 --set 'corpus={source: files, files: [books]}' --data zero-shot=eval
#
# Stated before the runs. A task counts if the pre-trained model's score is at least 3 points above the untrained model's and
# above chance. That is about two standard errors of an accuracy on 1,000 examples.
name: polycom-instruments
title: Which tasks distinguish a pre-trained GPT from an untrained one?
about: >-
  A GPT of 0.43 M parameters with GELU is scored after pre-training, and with its initial weights. ARC-Easy, PIQA and
  SciQ are three of PolyCom's six tasks. BLiMP is our substitute for them.

experiments:
  - recipe: ../../polycom/dense-quiet.yaml
    axes:
      model.activation.name: [gelu]
      seed: [499]
    follow_ups: &tasks
      - {eval: zero-shot, tasks: [arc_easy, piqa, sciq], limit: 1000}
      - {eval: zero-shot, tasks: [blimp], limit: 200}  # items per paradigm

  - recipe: ../../polycom/dense-quiet.yaml
    axes:                      # an untrained model: one step at a negligible learning rate
      name: [gpt-untrained]
      model.activation.name: [gelu]
      seed: [499]
      budget.steps: [1]
      optimizer.lr: [1e-12]
    follow_ups: *tasks
