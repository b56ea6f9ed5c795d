# The gated activations of recent open models against SwiGLU: 102 runs, about an hour and a half on two slow cores.
#   actbench study run gates --jobs 2
# These are the long runs of `actbench try NAME --against swiglu --set seed=1500`, so the two commands share their runs.
name: gates
title: What do the gated activations of recent models gain, and what do they cost?
about: >-
  The GPT of `actbench try` is trained with each gated activation as its authors defined it, and with ReGLU, ReLU² and
  PolyNorm. Besides the loss, we measure each model's active neurons (CETT, at +1% perplexity) and its max activation
  (the down projection's input).
baseline: swiglu
margin: 0.005

experiments:
  - recipe: ../femto/gpt-lasting.yaml
    axes:
      seed: &seeds [1500, 1501, 1502, 1503, 1504, 1505]
      model.activation:
        - {name: swiglu}
        - {name: bounded_swiglu}                                # DeepSeek-V4 and GLM-5.3-Flash
        - {name: bounded_swiglu, limit: 7.0, after_silu: true}  # Step 3.7, in its routed experts
        - {name: situ_glu}
        - {name: sssglu}
        - {name: bitnet_glu}
        - {name: topk_geglu}
        - {name: motif_glu}
        - {name: drelu}
        - {name: reglu}
        - {name: relu2}
        - {name: poly_norm}
    follow_ups:
      - analyze: units

  # As in `try`, the activations that were better or worse unscaled are trained again, scale-matched to GELU.
  - recipe: ../femto/gpt-lasting.yaml
    axes:
      seed: *seeds
      model.activation.name: [swiglu, bitnet_glu, topk_geglu, drelu, poly_norm]
      model.activation_scale: [matched]
