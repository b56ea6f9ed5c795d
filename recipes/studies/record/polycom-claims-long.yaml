# PolyCom's claims on the loss of dense models, in the GPT of polycom-claims at 15 tokens per parameter:
#   actbench study run polycom-claims-long --jobs 2 --set 'corpus={source: files, files: [books]}'
name: polycom-claims-long
title: Do PolyCom's claims hold in a small dense GPT with longer training?
about: >-
  The model, the optimiser (AdamW) and the learning rate are those of the study polycom-claims. Only the seeds and the
  training length differ: 6.6 M tokens for 0.43 M parameters.
baseline: swiglu
margin: 0.005

claims:                        # stated before the runs; each is tested separately
  - {text: PolyNorm reaches a lower loss than SwiGLU., activation: poly_norm}
  - {text: PolyReLU reaches a lower loss than SwiGLU., activation: poly_relu}

experiments:
  - recipe: ../../polycom/dense-quiet.yaml
    axes:
      name: [polycom-dense-long]
      budget.steps: [6400]
      validation.every_steps: [1600]
      hardware.compile: [auto]
      model.activation.name: [swiglu, poly_norm, poly_relu]
      seed: [610, 611, 612, 613, 614, 615]
