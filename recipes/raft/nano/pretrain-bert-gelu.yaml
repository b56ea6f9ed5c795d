# RAFT's baseline with GELU, scaled down for two CPU cores.
extends: pretrain-bert-raf.yaml

model:
  activation: {name: gelu}
  activation_overrides: []
