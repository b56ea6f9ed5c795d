# The study that `make reproduce` runs. It has one experiment for each claim in the README's figure.
#   actbench study run findings --jobs 0
name: reproduce                # the report goes to runs/reproduce/
record: stated-findings.json   # record/reproduce.yaml shares that folder, and states other claims
title: RAFT's and PolyCom's claims in small Transformers
about: >-
  Runs with the same seed start from the same weights and see the same batches, so they differ only in the activation. A
  very small GPT is trained with SwiGLU, PolyNorm and PolyReLU, and a very small BERT with GELU and RAF. The BERT uses
  local-attention init, which is actbench's choice and not RAFT's. Each model has six seeds, and none of them was used
  to choose its recipe. The BERT is also trained for a seventh of its steps, to
  show how much of an early gain remains at the end. The papers' models are about a thousand times as large or
  more, so a verdict here neither confirms nor refutes their results.
baseline: gelu
baselines: {gpt-findings: swiglu}
beside_evidence: true
first_looks: {bert-findings: bert-first-look}

claims:                        # stated before the runs; each is tested separately
  - {text: RAF gives a BERT a lower loss than GELU, paper: lower, activation: raf, model: bert-findings}
  - {text: RAF's shapes differ by layer, paper: they do, activation: raf, model: bert-findings, about: shapes}
  - {text: PolyNorm has a lower loss than SwiGLU, paper: -0.019, activation: poly_norm, model: gpt-findings}
  - {text: PolyReLU has a lower loss than SwiGLU, paper: -0.012, activation: poly_relu, model: gpt-findings}

experiments:                   # an activation's seeds follow each other, because they share compiled code
  - recipe: ../femto/bert-findings.yaml
    axes:
      name: [bert-first-look]
      budget.steps: [600]
      budget.tokens: [null]    # --set may give the long runs another kind of budget
      budget.minutes: [null]
      model.activation.name: [gelu, raf]
      seed: [1100, 1101, 1102, 1103, 1104, 1105]

  - recipe: ../femto/bert-findings.yaml
    axes:
      model.activation.name: [gelu, raf]
      seed: [1100, 1101, 1102, 1103, 1104, 1105]

  - recipe: ../femto/gpt-findings.yaml  # the shorter runs come last, so that no core is idle for long at the end
    axes:
      model.activation.name: [swiglu, poly_norm, poly_relu]
      seed: [1100, 1101, 1102, 1103, 1104, 1105]
