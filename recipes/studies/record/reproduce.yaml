# NOT the job of `make reproduce`, which is ../findings.yaml. This tests the papers' claims on the loss in short runs.
name: reproduce
title: The papers' claims in short runs
note: This is not the job of `make reproduce`, which is the study findings. These runs are short, and show head starts.
about: >-
  Runs with the same seed start from the same weights and see the same batches: they differ in the activation alone. A very
  small BERT is trained with GELU and RAF. A very small decoder is trained with GELU, RAF, PolyReLU, PolyNorm and SwiGLU, and a
  mixture of experts with GELU, PolyNorm and SwiGLU. The BERT's attention starts local. In the mixture, attention prefers
  recent tokens and the output matrices start at zero. Both starts are actbench's, and not the papers'. Each model has six
  seeds, the fewest that can show a difference, and none of them was used to choose its recipe. One pair of BERTs is then
  fine-tuned to tell whether the words of a passage are in their order; that shows how it is done, and gives no verdict.
  We knew the decoder's two results against SwiGLU when we made them claims. Both keep their verdicts if they are corrected
  together with its other comparisons.
  The papers' models are about a thousand times as large or more, so a verdict here neither confirms nor refutes their results.
baseline: gelu
comparisons:                   # PolyCom's own
  - {activation: poly_norm, against: swiglu}
  - {activation: poly_relu, against: swiglu}

# Each claim is of a lower validation loss, and is tested alone.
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
        tasks: [probe_shuffle] # a stand-in task; models so small are at chance on the others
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
