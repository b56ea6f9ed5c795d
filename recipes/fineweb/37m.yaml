# A GPT of 37 M parameters, on 20 tokens of FineWeb-Edu per parameter. We have not trained it to the end.
extends: 124m.yaml
name: fineweb-37m

model: {n_layers: 10, d_model: 384, n_heads: 6, d_ff: 1536}
batch: {sequences: 128, accumulate: 2}
budget: {steps: 5646}
