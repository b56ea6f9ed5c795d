# PolyCom's mixture of experts on a node with eight GPUs of 80 GB.
extends: moe-paper.yaml

hardware:
  strategy: fsdp               # released config
  devices: 8                   # our choice: one node
