# PolyCom's table of zero-shot tasks (Zhuo et al. 2025, arXiv 2411.03884), for a laptop. --add gives it a row of yours:
#   actbench study run polycom-zero-shot --jobs 2 --add mine.py:x_gelu --data zero-shot=eval
# Without --data the tasks come from lm-evaluation-harness, which is the extra `eval`. polycom-paper has the paper's size.
name: polycom-zero-shot
title: Zero-shot tasks, in a small decoder
about: >-
  A decoder of 0.43 M parameters is pre-trained with each activation on six seeds, with AdamW at the rate that suits SwiGLU.
  It is then scored on three of PolyCom's six tasks. An untrained model shows what pre-training adds.
note: >-
  This decoder scores near chance, which is 25 % on ARC-Easy and SciQ and 50 % on PIQA. A difference between activations
  says nothing of PolyCom's claim unless they are well above the untrained model.
baseline: swiglu

claim:
  text: PolyNorm scores higher zero-shot, in a decoder that is near chance
  paper: +1.21 on six tasks
  activation: poly_norm
  model: polycom-dense-quiet
  task: zero-shot

experiments:
  - recipe: ../polycom/dense-quiet.yaml
    axes:
      model.activation.name: [swiglu, poly_norm]
      seed: &seeds [1220, 1221, 1222, 1223, 1224, 1225]
    follow_ups: &tasks
      - {eval: zero-shot, tasks: [arc_easy, piqa, sciq]}

  - recipe: ../polycom/dense-quiet.yaml
    axes:                      # the control: one step that changes nothing
      name: [gpt-untrained]
      model.activation.name: [swiglu]
      seed: *seeds
      budget.steps: [1]
      optimizer.lr: [1e-12]
    follow_ups: *tasks
