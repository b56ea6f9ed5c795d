# The gates of recent open models against SwiGLU: 102 runs, in about an hour and a half on two slow cores.
#   actbench study run gates --jobs 2
# These are the long runs of `actbench try NAME --against swiglu --set seed=1500`, and each command reuses the other's.
name: gates
title: What do the gates of recent models gain, and what do they cost?
about: >-
  The decoder of `actbench try` is trained with each gate as its makers wrote it, and with ReGLU, ReLU² and PolyNorm. Beside the
  loss, each model's units needed and its largest input of a down projection are measured.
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

  # As in `try`, the functions that were better or worse as written are trained again at GELU's scale.
  - recipe: ../femto/gpt-lasting.yaml
    axes:
      seed: *seeds
      model.activation.name: [swiglu, bitnet_glu, topk_geglu, drelu, poly_norm]
      model.activation_scale: [matched]
