# A LLaMA-style GPT of GPT-2 small's size: about 1.7e18 FLOPs, some hours on one GPU.
# It has 12 layers of width 768. The size is our choice.
name: gpt-small
seed: 0

model:
  family: gpt
  layout: llama                # RoPE, RMSNorm, no biases
  n_layers: 12                 # as GPT-2 small
  d_model: 768                 # as GPT-2 small
  n_heads: 12                  # heads of 64, as GPT-2 small
  d_ff: 3072                   # 4 d_model, as GPT-2 small; swiglu gets 2048, so that parameters match
  dropout: 0.0                 # as LLaMA
  activation: {name: gelu}
  tie_embeddings: true         # as GPT-2; PolyCom's 1B unties them
  init_std: small              # sqrt(2 / (5 d_model)), as in PolyCom's code

corpus:
  source: hub
  dataset: wikimedia/wikipedia
  subset: 20231101.en
  text_field: text
  revision: null               # the newest; the run records the commit

tokenizer:
  kind: byte_bpe
  vocab_size: 32000            # LLaMA's size; trained on the corpus

batch:
  sequences: 128               # 131,072 tokens per step; PolyCom's released script: 262,144
  length: 1024                 # as GPT-2
  accumulate: 8                # our choice: 16 sequences at a time

budget:
  tokens: 2_200_000_000        # about 20 per parameter (Hoffmann et al. 2022, arXiv 2203.15556): 16,784 steps

optimizer:
  lr: 6e-4                     # GPT-3 at this size (Brown et al. 2020, arXiv 2005.14165, table 2.1)
  betas: [0.9, 0.95]           # PolyCom
  eps: 1e-8                    # PolyCom
  weight_decay: 0.1            # PolyCom
  clip_norm: 1.0               # PolyCom

schedule:
  kind: cosine                 # PolyCom
  warmup_fraction: 0.02        # our choice
  final_fraction: 0.1          # PolyCom: 3e-4 down to 3e-5

validation:
  fraction: 0.005              # a small fraction of a large corpus is enough
  sequences: 1024
  every_steps: 500

checkpoint:
  every_steps: 1000
