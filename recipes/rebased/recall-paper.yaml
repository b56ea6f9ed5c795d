# ReBased's test of associative recall (Aksenov et al. 2024, arXiv 2402.10644), as in corl-team/rebased. It needs a GPU.
# studies/rebased-paper.yaml has the other lengths, widths and rates.
#
# Where this departs from the released code:
# - There the kernels have 12 heads at every width, and softmax has one. Here all three have heads of width 16, so that a pair
#   shares its weights. A kernel's state has the same size either way: 256 numbers for each channel of the values.
# - There softmax has dropout on its attention weights. Here only the embeddings have dropout.
# - There a block adds its normalised output to itself, in the place of a feed-forward block. Here it adds nothing.
# - There training stops at an accuracy of 99 %. Here every run has the same number of steps.
name: recall-paper
seed: 0

model:
  family: gpt
  layout: hybrid
  attention: rebased
  n_layers: 2                  # a convolution, then attention
  d_model: 128
  n_heads: 8
  dropout: 0.1

corpus:
  source: recall
  pairs: 128                   # a quarter of the length
  examples: 100_000

tokenizer:
  vocab_size: 8192

batch:
  sequences: 512
  length: 512
  accumulate: 8                # our choice, for one GPU

budget:
  steps: 12_500                # 64 epochs

optimizer:
  lr: 3e-3
  betas: [0.9, 0.999]
  weight_decay: 0.1
  clip_norm: null

schedule:
  kind: cosine
  warmup_fraction: 0.0

validation:
  sequences: 3000
  every_steps: 500
