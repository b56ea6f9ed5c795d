# PolyCom's comparison, dense and sparse, on text of your own, with zero-shot tasks and a look into the models.
# Run from the folder in which your data lies:
#   actbench study run polycom-text --jobs 2 --data zero-shot=eval \
#     --set corpus.source=files --set 'corpus.files=[texts/*.txt]' \
#     --set 'validation.sets={news: [news.txt], fiction: [fiction/*.txt]}'
# Without --set the text is the built-in corpus. eval/ holds the tasks' folders (docs/tasks.md).
name: polycom-text
title: PolyCom's activations on real text
about: >-
  LLaMA-style decoders with SwiGLU, GELU, ReLU, ReLU², PolyReLU and PolyNorm, and mixtures of experts with SwiGLU and PolyNorm, matched
  in parameters, trained from three seeds each on the same tokens, measured on named texts and on zero-shot tasks, and looked into.
  Asked is whether PolyNorm reaches a lower validation loss than SwiGLU, as in the paper its training loss is lower; three seeds give an
  order, and no verdict.
baseline: swiglu
approximation:                 # the paper's theorems, made visible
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
        limit: 200             # of a task, and of each of BLiMP's paradigms
      - analyze: rank
      - analyze: similarity
  - recipe: ../../polycom/moe-mini.yaml
    axes:
      model.activation.name: [swiglu, poly_norm]
      seed: [0, 1, 2]
    follow_ups: *follow_ups
