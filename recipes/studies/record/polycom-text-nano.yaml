# polycom-text.yaml for two CPU cores: the same study at nano size, in two hours or more.
# Run it from the folder that holds your data:
#   actbench study run polycom-text-nano --jobs 2 --data zero-shot=eval \
#     --set corpus.source=files --set 'corpus.files=[texts/*.txt]' \
#     --set 'validation.sets={news: [news.txt], fiction: [fiction/*.txt]}'
# Without --set, the built-in corpus is used. eval/ holds the tasks' folders (docs/tasks.md).
extends: polycom-text.yaml
name: polycom-text-nano
title: PolyCom's activations on a real corpus, at nano size

experiments:
  - recipe: ../../polycom/dense-nano.yaml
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
  - recipe: ../../polycom/moe-nano.yaml
    axes:
      model.activation.name: [swiglu, poly_norm]
      seed: [0, 1, 2]
    follow_ups: *follow_ups
