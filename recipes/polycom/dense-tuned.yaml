# The decoder in which PolyNorm meets a tuned SwiGLU: 60 tokens a parameter, in sequences of 128.
# It needs 55 MB of text to repeat none. The study polynorm-settings says which text we used.
extends: ../ladder/430k.yaml
name: dense-tuned

model: {activation: {name: swiglu}}
batch: {sequences: 16, length: 128}
budget: {steps: 12640}
optimizer: {kind: adamw, lr: 6e-3}
validation: {sequences: 2048, every_steps: 3160}
checkpoint: {every_steps: 790}
