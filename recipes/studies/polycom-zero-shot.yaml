# PolyCom's table of zero-shot tasks (Zhuo et al. 2025, arXiv 2411.03884), for a laptop. --add adds your activation:
#   actbench study run polycom-zero-shot --jobs 2 --add mine.py:x_gelu --data zero-shot=eval
# Without --data the tasks come from lm-evaluation-harness, which is the extra `eval`. polycom-paper has the paper's size.
name: polycom-zero-shot
title: Zero-shot tasks, in a small GPT
about: >-
  A GPT of 0.42 M parameters is pre-trained with each activation on six seeds, with AdamW at one learning rate. It is
  then evaluated on three of PolyCom's six tasks, so its mean is not comparable with the paper's. An untrained model
  shows what pre-training adds.
note: >-
  SciQ measures copying from the context, which this decoder has built in. On the other tasks it stays near chance, which is
  25 % on ARC-Easy and 50 % on PIQA.
baseline: swiglu

claim:
  text: PolyNorm scores higher zero-shot, in a decoder that copies
  activation: poly_norm
  model: gpt-copying
  task: zero-shot

experiments:
  - recipe: ../nano/gpt-copying.yaml
    axes:
      model.activation.name: [swiglu, poly_norm]
      seed: &seeds [1220, 1221, 1222, 1223, 1224, 1225]
    follow_ups: &tasks
      - {eval: zero-shot, tasks: [arc_easy, piqa, sciq]}

  - recipe: ../nano/gpt-copying.yaml
    axes:                      # the untrained control: one step at a negligible learning rate
      name: [gpt-untrained]
      model.activation.name: [swiglu]
      seed: *seeds
      budget.steps: [1]
      optimizer.lr: [1e-12]
      hardware.compile: [never]
    follow_ups: *tasks
