# RAFT's GELU baseline at the size of BERT-mini (Turc et al. 2019), on your own corpus.
# It takes minutes on a GPU, or three quarters of an hour on two CPU cores with AMX. The studies raft-text and
# raft-text-two-cores train it beside the same model with RAF, then fine-tune and compare both.
extends: ../nano/pretrain-bert-gelu.yaml
name: raft-bert-mini

model:
  n_layers: 4                  # paper: 12
  d_model: 256                 # paper: 768
  d_ff: 1024                   # paper: 3072

tokenizer:
  vocab_size: 8192             # paper: 30,522

batch:
  sequences: 64                # paper: 4096
  length: 128                  # paper

budget:
  steps: 8000                  # paper: 23,000

validation:
  fraction: 0.12               # suits a corpus of a few megabytes; paper's recipe: 0.005
  sequences: 1024              # paper: 50,000
  every_steps: 500

checkpoint:
  every_steps: 1000
