# What are the gains of RAF and PolyNorm worth in tokens, in femto/gpt?
#   actbench study run exchange --jobs 2
# exchange-check.yaml then trains both for as many fewer steps as this study says. docs/results/ has the results.
name: exchange
title: What are the gains of RAF and PolyNorm worth in tokens?
baseline: gelu
exchange_rate: true

experiments:
  - recipe: ../../femto/gpt.yaml
    axes:
      seed: [110, 111, 112, 113, 114, 115]
      model.activation.name: [gelu, raf, poly_norm]
