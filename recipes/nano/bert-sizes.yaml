# The BERT of the study raft-sizes, which sets its width and number of steps.
# polycom/dense-sizes says where to get its corpus.
extends: bert-local.yaml
name: bert-sizes

corpus: {source: files, files: ["library/[A-H]*/*.md"]}
batch: {sequences: 16, length: 128}
validation: {fraction: 0.02, every_steps: 3160}
checkpoint: {every_steps: 790}
