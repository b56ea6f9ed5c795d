# A BERT for comparing activations, which trains in minutes on a CPU.
# Unlike RAFT, it uses local-attention init. That avoids the early loss plateau, whose length varies between seeds. It
# masks more tokens than nano/bert, so that its loss is less noisy.
extends: bert.yaml
name: bert-nano-local

model: {attention_start: local, mask_fraction: 0.3}
validation: {fraction: 0.15, sequences: 2048, every_steps: 450}  # holds out two of our twenty books
hardware: {precision: fp32}
