# The README's BERT, trained until it learns several GLUE tasks and SQuAD.
# It trains on sequences of 128 tokens, at 15 tokens per parameter, and needs more prose than the built-in corpus has.
# docs/results/raft.md has its results, and names its corpus.
extends: bert-pairs.yaml
name: bert-pairs-long

batch: {sequences: 16, length: 128}
budget: {steps: 4200}
validation: {fraction: 0.1, every_steps: 600}
checkpoint: {every_steps: 600}
hardware: {compile: auto}
