# How many training tokens are the gains of RAF and PolyNorm equivalent to, in femto/gpt?
#   actbench study run exchange --jobs 2
# exchange-check.yaml then shortens the training of both by that amount. docs/results/ has the results.
name: exchange
title: How many training tokens are the gains of RAF and PolyNorm equivalent to?
baseline: gelu
exchange_rate: true

experiments:
  - recipe: ../../femto/gpt.yaml
    axes:
      seed: [110, 111, 112, 113, 114, 115]
      model.activation.name: [gelu, raf, poly_norm]
