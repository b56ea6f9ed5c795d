# The dense GPT in which we test PolyCom's claims: a minute on a CPU core. It uses AdamW, like the paper.
# Unlike the paper, it has zero-init output projections and a recency bias, which make paired differences less noisy.
extends: ../femto/gpt-quiet-adamw.yaml
name: polycom-dense-quiet

model: {n_layers: 3, d_model: 96, d_ff: 384, activation: {name: poly_norm}}
batch: {sequences: 16, length: 64}
budget: {steps: 900}
optimizer: {lr: 6e-3}          # with SwiGLU, better than half or twice this value
validation: {fraction: 0.15, sequences: 1024, every_steps: 450}  # holds out two of our twenty books
checkpoint: {every_steps: 900}
