# RAFT's pre-training (Fang et al. 2023, arXiv 2208.14111) as the paper ran it: BERT-base with rational activations.
# "Released script" is the README of UKPLab/2022-RAFT, which differs from the paper in places.
#
# Where this departs from the paper or its code:
# - Instead of fp16, it uses bf16 where that is faster, and fp32 elsewhere. Activations always compute in fp32.
# - The released code initialises the up projections with a std of 0.0073 in RAFT, and 0.0208 in its baseline.
#   Here both models start from the same weights, so that they differ only in the activation.
#   `--set model.ffn_in_std=as_released` initialises all weights with the code's standard deviations.
# - The released code adds Adam's eps of 1e-8 before the bias correction. Here it is added after; with beta2 = 0.98 the
#   two differ by less than 1% of eps from step 200 on. `--set optimizer.eps_before_bias_correction=true` follows the code.
#
# As in the paper, and not configurable: documents are concatenated and cut into 126 tokens + [CLS] + [SEP],
# 80/10/10 masks are resampled in every epoch, and there is no next-sentence prediction.
name: raft-bert-base
seed: 0

model:
  family: bert
  n_layers: 12                 # paper
  d_model: 768                 # paper
  n_heads: 12                  # paper
  d_ff: 3072                   # paper
  dropout: 0.1                 # paper
  norm_placement: deepnet      # paper: x * (2N)^(1/4) + f(x), norm after
  ffn_in_std: matched          # released code differs: 0.0073 with RAF, 0.0208 with GELU (as_released)
  embedding_norm: true         # BERT; released code differs: false
  mask_fraction: 0.15          # paper
  activation: {name: raf, degrees: [5, 4], init: gelu}  # paper: version A, ten coefficients per layer
  activation_overrides:
    - {slot: pooler, name: raf, degrees: [5, 4], init: gelu}  # paper; it is trained only in fine-tuning

corpus:
  source: hub
  dataset: wikimedia/wikipedia
  subset: 20231101.en          # paper: English Wikipedia of 2020-05-01; this is a later dump
  text_field: text
  revision: null

tokenizer:
  kind: wordpiece
  file: vocab.txt              # paper: bert-large-uncased's 30,522 words; put its vocab.txt into the working folder
  lowercase: true              # paper: uncased

batch:
  sequences: 4096              # paper; released script differs: 8192
  length: 128                  # paper
  accumulate: 16               # our choice: 256 sequences at a time, for one GPU

budget:
  steps: 23_000                # paper, 12.06 B tokens; released script differs: 500,000

optimizer:
  lr: 7e-4                     # paper
  betas: [0.9, 0.98]           # paper
  weight_decay: 0.01           # paper
  clip_norm: null              # paper: no clipping
  activation:
    lr: 5e-3                   # paper; released script differs: 1e-4
    weight_decay: 0.1          # released code
    schedule: constant         # paper: constant after the warm-up

schedule:
  kind: linear                 # paper
  warmup_fraction: 0.01        # paper
  final_fraction: 0.0          # paper

validation:
  fraction: 0.005              # our choice: room for 50,000 sequences
  sequences: 50_000            # paper
  every_steps: 250             # paper

checkpoint:
  every_steps: 250             # our choice
