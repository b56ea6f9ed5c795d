# PolyCom's dense model, scaled down to a minute on two CPU cores.
# It demonstrates the pipeline, and does not reproduce the paper's results.
extends: ../nano/gpt.yaml
name: polycom-dense-nano

model:
  n_layers: 4
  d_ff: 528                    # 3/2 of swiglu's 352, as in the paper: both have the same number of parameters
  tie_embeddings: false        # paper
  activation: {name: poly_norm}

tokenizer:
  vocab_size: 4096

batch:
  sequences: 16

budget:
  steps: 400

optimizer:
  lr: 2e-3

checkpoint:
  every_steps: 200
