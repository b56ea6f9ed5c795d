# RAFT's pre-training, scaled down to some minutes on two CPU cores.
# It demonstrates the pipeline, and does not reproduce the paper's results. Every change here is either a size, or
# something that so small a model needs in order to learn at all.
extends: ../paper/pretrain-bert-raf.yaml
name: raft-bert-nano

model:
  n_layers: 3                  # paper: 12
  d_model: 128                 # paper: 768
  n_heads: 4                   # paper: 12
  d_ff: 512                    # paper: 3072
  positions: rotary            # paper: learned positions, with which a small model needs thousands of steps

corpus:
  source: builtin              # paper: Wikipedia. For your own corpus: --set corpus.source=files --set 'corpus.files=[...]'

tokenizer:
  file: null                   # paper: bert-large-uncased's
  vocab_size: 1024

batch:
  sequences: 32                # paper: 4096
  length: 64                   # paper: 128
  accumulate: 1

budget:
  steps: 900                   # paper: 23,000

optimizer:
  lr: 3e-3                     # paper: 7e-4; a small model needs a higher learning rate

schedule:
  warmup_fraction: 0.1         # paper: 0.01, which would be nine steps

validation:
  fraction: 0.05               # paper's recipe: 0.005
  sequences: 256               # paper: 50,000
  every_steps: 100             # paper: 250

checkpoint:
  every_steps: 450
