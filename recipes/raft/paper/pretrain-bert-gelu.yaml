# RAFT's baseline, which the paper calls FAFT: the same run with BERT's fixed activations.
extends: pretrain-bert-raf.yaml

model:
  activation: {name: gelu}     # paper
  activation_overrides: []     # paper: BERT's tanh in the pooler
