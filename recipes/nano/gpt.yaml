# A LLaMA-style GPT that trains in a minute on a CPU core.
# It demonstrates the pipeline, and does not reproduce the paper's results.
name: gpt-nano
seed: 0

model:
  family: gpt
  layout: llama                # RoPE, RMSNorm, no biases
  n_layers: 2
  d_model: 128
  n_heads: 4
  d_ff: 512                    # swiglu gets 344, so that parameters match
  dropout: 0.0
  activation: {name: gelu}
  init_std: small              # sqrt(2 / (5 d_model)), as in PolyCom's code

corpus:
  source: builtin

tokenizer:
  kind: byte_bpe
  vocab_size: 1024

batch:
  sequences: 8
  length: 128

budget:
  steps: 500

optimizer:
  lr: 3e-3
  betas: [0.9, 0.95]           # as PolyCom
  weight_decay: 0.1
  clip_norm: 1.0

schedule:
  kind: cosine
  warmup_fraction: 0.1
  final_fraction: 0.1          # PolyCom: 3e-4 down to 3e-5

validation:
  fraction: 0.05
  sequences: 128
  every_steps: 100

checkpoint:
  every_steps: 500
