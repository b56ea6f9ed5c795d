# A BERT for comparing activations, which trains in minutes on a CPU. Its attention starts local, which RAFT's does not, so it
# spends no time on the plateau whose length is luck. It predicts more tokens than nano/bert, so that its loss is less noisy.
extends: bert.yaml
name: bert-nano-local

model: {attention_start: local, mask_fraction: 0.3}
validation: {fraction: 0.15, sequences: 2048, every_steps: 450}  # of the league's twenty books, two are held out
hardware: {precision: fp32}
