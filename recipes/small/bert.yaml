# A BERT with 12 layers of width 512 on English Wikipedia: about 1e18 FLOPs, some hours on one GPU.
# The size is our choice, and the rest follows RAFT.
name: bert-small
seed: 0

model:
  family: bert
  n_layers: 12                 # as BERT-base
  d_model: 512                 # BERT-base: 768
  n_heads: 8                   # heads of 64, as BERT-base
  d_ff: 2048                   # 4 d_model, as BERT-base; swiglu gets 1368, so that parameters match
  dropout: 0.1                 # BERT and RAFT
  norm_placement: deepnet      # RAFT: x * (2N)^(1/4) + f(x), norm after
  activation: {name: gelu}     # BERT; the pooler's is tanh

corpus:
  source: hub
  dataset: wikimedia/wikipedia
  subset: 20231101.en          # RAFT: the dump of 2020-05-01
  text_field: text
  revision: null               # the newest; the run records the commit

tokenizer:
  kind: wordpiece
  vocab_size: 30522            # BERT's size; trained on the corpus
  lowercase: true              # as bert-*-uncased

batch:
  sequences: 1024              # RAFT: 4096
  length: 128                  # RAFT; [CLS] and [SEP] included
  accumulate: 4                # our choice: 256 sequences at a time

budget:
  tokens: 4_000_000_000        # our choice, 30,517 steps: a third of RAFT's 12.06 B

optimizer:
  lr: 7e-4                     # RAFT
  betas: [0.9, 0.98]           # RAFT
  weight_decay: 0.01           # RAFT
  clip_norm: 1.0               # our choice; RAFT does not clip
  activation:
    lr: 5e-3                   # as in RAFT, the coefficients have their own learning rate, constant after warm-up
    schedule: constant

schedule:
  kind: linear                 # RAFT
  warmup_fraction: 0.01        # RAFT

validation:
  fraction: 0.005              # a small fraction of a large corpus is enough
  sequences: 8192              # RAFT: 50,000
  every_steps: 500

checkpoint:
  every_steps: 1000
