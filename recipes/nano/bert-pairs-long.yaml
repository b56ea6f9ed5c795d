# The README's BERT, trained until it learns several of GLUE's tasks and SQuAD: sequences of 128, and 15 tokens a parameter.
# It needs more prose than the built-in text has. docs/results/raft.md says how it was chosen, and on which text.
extends: bert-pairs.yaml
name: bert-pairs-long

batch: {sequences: 16, length: 128}
budget: {steps: 4200}
validation: {fraction: 0.1, every_steps: 600}
checkpoint: {every_steps: 600}
hardware: {compile: auto}
