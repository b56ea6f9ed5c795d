# A GPT of 13 M parameters, on 20 tokens of FineWeb-Edu per parameter. We have not trained it to the end.
# The batch shrinks with the model, so that every size trains for thousands of steps.
extends: 124m.yaml
name: fineweb-13m

model: {n_layers: 8, d_model: 192, n_heads: 3, d_ff: 768}
batch: {sequences: 32, accumulate: 1}
budget: {steps: 8052}
