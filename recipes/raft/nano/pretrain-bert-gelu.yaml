# RAFT's baseline with GELU, made small for two CPU cores.
extends: pretrain-bert-raf.yaml

model:
  activation: {name: gelu}
  activation_overrides: []
