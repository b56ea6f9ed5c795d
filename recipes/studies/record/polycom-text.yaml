# PolyCom's comparison, dense and sparse, on your own corpus, with zero-shot tasks and analyses of the models.
# Run it from the folder that holds your data:
#   actbench study run polycom-text --jobs 2 --data zero-shot=eval \
#     --set corpus.source=files --set 'corpus.files=[texts/*.txt]' \
#     --set 'validation.sets={news: [news.txt], fiction: [fiction/*.txt]}'
# Without --set, the built-in corpus is used. eval/ holds the tasks' folders (docs/tasks.md).
name: polycom-text
title: PolyCom's activations on a real corpus
about: >-
  LLaMA-style GPTs with SwiGLU, GELU, ReLU, ReLU², PolyReLU and PolyNorm, and mixtures of experts with SwiGLU and
  PolyNorm, are matched in parameters and trained on the same tokens, with three seeds each. They are evaluated on named
  validation sets and zero-shot tasks, and their ranks and layer similarities are analysed. The question is whether
  PolyNorm reaches a lower validation loss than SwiGLU; the paper reports a lower training loss. Three seeds give a
  ranking, but no verdict.
baseline: swiglu
approximation:                 # illustrates the paper's approximation theorems
  targets: [square, sine, ripple]
  activations: [relu, gelu, poly_relu, poly_norm, raf]

experiments:
  - recipe: ../../polycom/dense-mini.yaml
    axes:
      model.activation.name: [swiglu, gelu, relu, relu2, poly_relu, poly_norm]
      seed: [0, 1, 2]
    follow_ups: &follow_ups
      - eval: zero-shot
        tasks: [blimp, sciq, piqa]
        data: eval
        limit: 200             # items per task, and per BLiMP paradigm
      - analyze: rank
      - analyze: similarity
  - recipe: ../../polycom/moe-mini.yaml
    axes:
      model.activation.name: [swiglu, poly_norm]
      seed: [0, 1, 2]
    follow_ups: *follow_ups
