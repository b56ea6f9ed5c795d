# PolyCom's dense model with 4 layers of width 256, on your own corpus: for a GPU, or ten minutes on two CPU cores.
extends: dense-nano.yaml
name: polycom-dense-mini

model:
  d_model: 256
  d_ff: 1056                   # 3/2 of swiglu's 704, as in the paper

tokenizer:
  vocab_size: 8192

batch:
  sequences: 64

budget:
  steps: 1600                  # 13.1 M tokens

optimizer:
  lr: 1e-3

validation:
  fraction: 0.12               # suits a corpus of a few megabytes
  sequences: 512
  every_steps: 200

checkpoint:
  every_steps: 800
