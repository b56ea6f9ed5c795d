# NOT the study of `make reproduce`, which is ../findings.yaml. This one tests the papers' claims on the loss in short
# runs.
name: reproduce
title: The papers' claims in short runs
note: This is not the job of `make reproduce`, which is the study findings. These runs are short, and show head starts.
about: >-
  Runs with the same seed start from the same weights and see the same batches, so they differ only in the activation. A
  very small BERT is trained with GELU and RAF. A very small GPT is trained with GELU, RAF, PolyReLU, PolyNorm and
  SwiGLU, and a mixture of experts with GELU, PolyNorm and SwiGLU. The BERT uses local-attention init, and the mixture
  of experts has zero-init output projections and a recency bias. Both initialisations are actbench's choices, and not
  the papers'. Each model has six seeds, and none of them was used to choose its
  recipe. One pair of BERTs is then fine-tuned to detect whether the words of a passage are shuffled; that demonstrates
  fine-tuning, and gives no verdict. We already knew the GPT's two results against SwiGLU when we stated them as claims.
  Both keep their verdicts if they are corrected together with that model's other comparisons. The papers' models are
  about a thousand times as large or more, so a verdict here neither confirms nor refutes their results.
baseline: gelu
comparisons:                   # the comparisons that PolyCom makes
  - {activation: poly_norm, against: swiglu}
  - {activation: poly_relu, against: swiglu}

# Each claim is about a lower validation loss, and is tested separately.
claims:
  - {text: "RAF beats GELU in a tiny BERT (RAFT).", activation: raf, model: bert-femto-local}
  - {text: "PolyReLU beats GELU in a tiny decoder (PolyCom).", activation: poly_relu, model: gpt-femto}
  - {text: "PolyNorm beats GELU in a tiny decoder (PolyCom).", activation: poly_norm, model: gpt-femto}
  - {text: "PolyReLU beats SwiGLU in a tiny decoder (PolyCom).", activation: poly_relu, against: swiglu, model: gpt-femto}
  - {text: "PolyNorm beats SwiGLU in a tiny decoder (PolyCom).", activation: poly_norm, against: swiglu, model: gpt-femto}
  - {text: "PolyNorm beats SwiGLU in a tiny mixture of experts (PolyCom).", activation: poly_norm, against: swiglu, model: moe-femto}

experiments:                   # the cheapest model first, so that the first verdict comes soon
  - recipe: ../../femto/moe.yaml
    axes:
      seed: [80, 81, 82, 83, 84, 85]
      model.activation.name: [gelu, poly_norm, swiglu]

  - recipe: ../../femto/bert-local.yaml
    axes:
      seed: [50]
      model.activation.name: [gelu, raf]
    follow_ups:
      - finetune: probes
        tasks: [probe_shuffle] # a synthetic task; models this small are at chance on the others
        seeds: [0]
        settings:
          epochs: 3
          lr: 2e-3             # a model so small learns little at the paper's 5e-5
          warmup_fraction: 0.1
          activation_lr: 5e-3

  - recipe: ../../femto/bert-local.yaml
    axes:
      seed: [51, 52, 53, 54, 55]
      model.activation.name: [gelu, raf]

  - recipe: ../../femto/gpt.yaml
    axes:
      seed: [10, 11, 12, 13, 14, 15]
      model.activation.name: [gelu, raf, poly_relu, poly_norm, swiglu]
