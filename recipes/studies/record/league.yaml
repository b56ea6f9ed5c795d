# Superseded by league-long.yaml. Ranks 27 built-in activations, each at its own best learning rate, on a real corpus:
#   actbench study run league --jobs 2 --set corpus.source=files --set 'corpus.files=[texts/*.txt]'
# or --set 'corpus={source: hub, dataset: Salesforce/wikitext, subset: wikitext-103-raw-v1, max_tokens: 20_000_000}'
# Without --set, the built-in corpus is used. The runs are short and the activations are unscaled, so much of a difference
# here comes from scale. league-long.yaml accounts for that.
name: league
title: Which unscaled activation has the lowest loss in a short run?
about: >-
  This study trains 27 activations in a small GPT and a small BERT, each at its own best learning rate. The models have
  the same number of parameters to within 1%. Runs with the same seed see the same batches and start from the same
  weights, except in feed-forward blocks of a different width, as with gated activations.
baseline: gelu

# What counts as a difference, stated before the runs: six pairs, and p below 0.05 after correction for all comparisons here.
claim:                         # RAFT
  text: RAF reaches a lower validation loss than GELU.
  activation: raf
comparisons:                   # PolyCom reports that the first two beat SwiGLU; Primer (So et al. 2021), that the third matches or beats it
  - {activation: poly_norm, against: swiglu}
  - {activation: poly_relu, against: swiglu}
  - {activation: relu2, against: swiglu}

experiments:
  - recipe: ../../nano/gpt.yaml
    axes: &all
      seed: [0, 1, 2, 3, 4, 5]
      model.activation.name: [
        gelu, swiglu, relu, relu2, silu, geglu, reglu, poly_norm, poly_relu, raf, xielu, swish_beta, mish, leaky_relu,
        leaky_relu2, prelu, srelu, glu, poly_norm_glu, polycom, poly_prelu, poly_relu_norm, rbf, apl, splash, tanh, sigmoid]
    grid: &rates
      optimizer.lr: [4e-3, 6e-3, 9e-3]

  - recipe: ../../pico/bert-short.yaml
    axes: *all
    grid: *rates
