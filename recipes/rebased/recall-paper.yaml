# ReBased's associative-recall task (Aksenov et al. 2024, arXiv 2402.10644), as in corl-team/rebased. It needs a GPU.
# studies/rebased-paper.yaml has the other sequence lengths, widths and learning rates.
#
# Where this departs from the released code:
# - The code gives the linear-attention kernels 12 heads at every width, and softmax one head. Here all three have heads
#   of width 16, so that a pair shares its initial weights. In both cases a kernel's state has 256 numbers per value
#   channel.
# - The code's softmax attention has biases, and dropout on its attention weights. Here no attention has either.
# - The code applies the weight decay of 0.1 to every parameter. Here biases and norms are exempt, including ReBased's
#   learnable scales and shifts.
# - The code initialises attention's output projection with a standard deviation of 0.01 for softmax, and 0.02 for the
#   kernels. Here it is 0.01 for all three; `--set model.init_outputs=same` makes it 0.02. The other linear layers use
#   0.02, as in the code.
# - The code initialises the convolution uniformly. Here its weights are normal, with the same variance.
# - In the code, a block adds its normalised output to itself instead of having a feed-forward block. Here it adds
#   nothing.
# - The code stops training at 99% accuracy, and reports a run's best epoch. Here all runs are equally long, and the
#   final value is reported.
# - The code lowers the learning rate once per epoch. Here it is lowered at every step.
# - The code trains in fp32. Here training is in bf16 where that is faster, unless you add
#   `--set hardware.precision=fp32`.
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
