# PolyCom's claims, each after at least 15 tokens per parameter:
#   actbench study run polycom-verdicts --jobs 2 --set 'corpus={source: files, files: [books]}' \
#     --data zero-shot=eval --data perplexity=texts
# texts/ holds the three evaluation corpora named below, which must not be in the training data.
# --only MODEL runs one model and its control.
name: polycom-verdicts
title: Do PolyCom's claims hold in small GPTs?
about: >-
  Four GPTs are trained with AdamW on six seeds: a dense model with four layers, a model that copies from its context, a
  mixture of experts, and a smaller model for comparing polynomial orders. As in the paper, all activations in a model
  share one learning rate, which comes from the recipe and was not tuned again. The first two models have a control:
  SwiGLU with a quarter of the steps. A measure that cannot distinguish the control from the fully trained model gives
  no verdict.
note: >-
  Each claim is tested alone, so a false one is supported at most once in forty times. All other pairs are corrected by Holm's method.
  Accuracy on SciQ and LAMBADA measures copying, which that decoder has built in.
baseline: swiglu
baselines: {orders: poly_relu (order=2)}
controls: {dense: dense-quarter, copying: copying-quarter}
comparisons:
  - {activation: poly_norm, against: gelu}
  - {activation: poly_relu, against: gelu}
  - {activation: poly_relu (order=4), against: poly_relu}

claims:                        # stated before the runs; no seed is added afterwards
  - {text: PolyNorm has a lower loss than SwiGLU, paper: -0.019, activation: poly_norm, model: dense}
  - {text: PolyReLU has a lower loss than SwiGLU, paper: -0.012, activation: poly_relu, model: dense}
  - {text: PolyNorm has a lower loss than GELU, paper: -0.037, activation: poly_norm, against: gelu, model: dense}
  - {text: PolyReLU has a lower loss than GELU, paper: -0.031, activation: poly_relu, against: gelu, model: dense}
  - {text: PolyNorm beats SwiGLU on other texts, paper: its mixture does,
     activation: poly_norm, model: dense, measure: loss, task: texts}
  - {text: PolyNorm beats SwiGLU in a mixture of experts, paper: -0.014, activation: poly_norm, model: mixture}

  # The paper's Table 1. Its mean of +1.21 is over six tasks, so no mean of ours is comparable. It has no LAMBADA.
  - {text: PolyNorm beats SwiGLU on SciQ, paper: '+1.10', activation: poly_norm, model: copying, task: sciq}
  - {text: PolyReLU beats SwiGLU on SciQ, paper: '+1.50', activation: poly_relu, model: copying, task: sciq}
  - {text: PolyNorm beats SwiGLU on ARC-Easy, paper: +3.07, activation: poly_norm, model: copying, task: arc_easy}
  - {text: PolyReLU beats SwiGLU on ARC-Easy, paper: +0.92, activation: poly_relu, model: copying, task: arc_easy}
  - {text: PolyNorm beats SwiGLU on PIQA, paper: +0.54, activation: poly_norm, model: copying, task: piqa}
  - {text: PolyReLU beats SwiGLU on PIQA, paper: +1.68, activation: poly_relu, model: copying, task: piqa}
  - {text: PolyNorm beats SwiGLU in bits per byte, paper: not measured,
     activation: poly_norm, model: copying, measure: bits_per_byte, task: zero-shot}

  # The paper's Figures 6 and 7. SwiGLU's matrices are narrower, which in itself lowers their rank, so GELU is the fair
  # baseline.
  - {text: PolyNorm's up matrices have a higher rank than GELU's, paper: higher,
     activation: poly_norm, against: gelu, model: dense, measure: rank_up, direction: higher}
  - {text: PolyNorm's down matrices have a higher rank than GELU's, paper: higher,
     activation: poly_norm, against: gelu, model: dense, measure: rank_down, direction: higher}
  - {text: PolyReLU's up matrices have a higher rank than GELU's, paper: higher,
     activation: poly_relu, against: gelu, model: dense, measure: rank_up, direction: higher}
  - {text: PolyReLU's down matrices have a higher rank than GELU's, paper: higher,
     activation: poly_relu, against: gelu, model: dense, measure: rank_down, direction: higher}
  - {text: PolyNorm's layers are less similar than SwiGLU's, paper: lower,
     activation: poly_norm, model: dense, measure: similarity, direction: lower}

  # The paper chooses order 3. That choice holds if the first claim below is supported, and the second refuted.
  - {text: Order 3 of PolyReLU beats order 2, paper: chooses 3, activation: poly_relu, model: orders}
  - {text: "Against the paper: order 4 beats order 3 by over 0.01 nats", paper: chooses 3,
     activation: poly_relu (order=4), against: poly_relu, model: orders, margin: 0.01}

experiments:                   # a control comes first, since its model's verdicts wait for it
  - recipe: ../polycom/dense-quiet.yaml
    axes:
      name: [dense-quarter]
      seed: &seeds [1300, 1301, 1302, 1303, 1304, 1305]
      model.activation.name: [swiglu]
      model.n_layers: [4]
      budget.steps: [2000]
      validation.every_steps: [2000]
      hardware.compile: [auto]
    follow_ups: &texts_and_analyses
      - {eval: perplexity, corpus: wikipedia}
      - {eval: perplexity, corpus: wikitext-2/*.valid.tokens}
      - {eval: perplexity, corpus: tinyshakespeare.txt}
      - analyze: rank
      - analyze: similarity
  - recipe: ../polycom/dense-quiet.yaml
    axes:
      name: [dense]
      seed: *seeds
      model.activation.name: &four [swiglu, gelu, poly_norm, poly_relu]
      model.n_layers: [4]
      budget.steps: [8000]
      validation.every_steps: [2000]
      hardware.compile: [auto]
    follow_ups: *texts_and_analyses

  - recipe: ../nano/gpt-copying.yaml
    axes: {name: [copying-quarter], seed: *seeds, model.activation.name: [swiglu], budget.steps: [1600]}
    follow_ups: &tasks
      - {eval: zero-shot, tasks: [sciq, arc_easy, piqa, lambada], limit: 4000}  # the recipe was chosen on the rest of LAMBADA
  - recipe: ../nano/gpt-copying.yaml
    axes: {name: [copying], seed: *seeds, model.activation.name: *four, budget.steps: [6400]}
    follow_ups: *tasks

  - recipe: ../femto/moe.yaml
    axes:
      name: [mixture]
      seed: *seeds
      model.activation.name: [swiglu, poly_norm]
      budget.steps: [3000]
      validation: [{fraction: 0.15, sequences: 4096, every_steps: 1000}]
      hardware.compile: [auto]

  - recipe: ../femto/gpt-long.yaml
    axes:
      name: [orders]
      seed: *seeds
      model.activation: [{name: poly_relu, order: 2}, {name: poly_relu}, {name: poly_relu, order: 4}]
      hardware.compile: [auto]
