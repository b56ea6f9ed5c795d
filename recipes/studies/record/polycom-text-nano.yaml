# polycom-text.yaml for two CPU cores: the same at nano size, two hours and more.
# Run from the folder in which your data lies:
#   actbench study run polycom-text-nano --jobs 2 --data zero-shot=eval \
#     --set corpus.source=files --set 'corpus.files=[texts/*.txt]' \
#     --set 'validation.sets={news: [news.txt], fiction: [fiction/*.txt]}'
# Without --set the text is the built-in corpus. eval/ holds the tasks' folders (docs/tasks.md).
extends: polycom-text.yaml
name: polycom-text-nano
title: PolyCom's activations on real text, at nano size

experiments:
  - recipe: ../../polycom/dense-nano.yaml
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
  - recipe: ../../polycom/moe-nano.yaml
    axes:
      model.activation.name: [swiglu, poly_norm]
      seed: [0, 1, 2]
    follow_ups: *follow_ups
