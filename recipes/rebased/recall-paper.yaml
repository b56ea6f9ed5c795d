# ReBased's test of associative recall (Aksenov et al. 2024, arXiv 2402.10644), as in corl-team/rebased. It needs a GPU.
# studies/rebased-paper.yaml has the other lengths, widths and rates.
#
# Where this departs from the released code:
# - There the kernels have 12 heads at every width, and softmax has one. Here all three have heads of width 16, so that a pair
#   shares its weights. A kernel's state has the same size either way: 256 numbers for each channel of the values.
# - There softmax has biases, and dropout on its attention weights. Here no attention has either.
# - There the weight decay of 0.1 acts on every parameter. Here it spares biases and norms, so also the scales and shifts that
#   ReBased learns.
# - There attention's output matrix starts with a standard deviation of 0.01 with softmax, and of 0.02 with the kernels. Here it
#   is 0.01 with all three; `--set model.init_outputs=same` makes it 0.02. The other matrices start at 0.02, as there.
# - There the convolution's weights start uniform. Here they are normal, with the same variance.
# - There a block adds its normalised output to itself, in the place of a feed-forward block. Here it adds nothing.
# - There training stops at an accuracy of 99 %, and a run's best epoch counts. Here all runs are equally long, and the end counts.
# - There the rate falls once an epoch, and here in every step.
# - There training is in fp32. Here it is in bf16 where that is faster, unless you add `--set hardware.precision=fp32`.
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
