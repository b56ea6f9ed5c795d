# A BERT that trains in two minutes on two CPU cores, and whose loss may plateau at first.
# nano/bert-local is better for comparing activations. Unlike RAFT, this recipe clips gradients, and has no dropout and
# no weight decay on the activation's coefficients. raft/nano/pretrain-bert-raf follows RAFT.
name: bert-nano
seed: 0

model:
  family: bert
  n_layers: 3
  d_model: 128
  n_heads: 4
  d_ff: 512
  dropout: 0.0
  norm_placement: deepnet      # as RAFT: x * (2N)^(1/4) + f(x), norm after
  positions: rotary            # with learned positions, a small BERT needs thousands of steps to beat the unigram loss
  activation: {name: gelu}     # in every layer; activation_overrides changes single layers, or the pooler's tanh

corpus:
  source: builtin              # State of the Union messages, installed with actbench: no download

tokenizer:
  kind: wordpiece
  vocab_size: 1024
  lowercase: true

batch:
  sequences: 32
  length: 64                   # tokens, [CLS] and [SEP] included

budget:
  steps: 900

optimizer:
  lr: 3e-3
  betas: [0.9, 0.98]
  weight_decay: 0.01
  activation:
    lr: 5e-3                   # as in RAFT, the coefficients have their own learning rate, constant after warm-up
    schedule: constant

schedule:
  kind: linear
  warmup_fraction: 0.1

validation:
  fraction: 0.05
  sequences: 256
  every_steps: 100

checkpoint:
  every_steps: 450
