# The GPT in which PolyNorm is compared with a tuned SwiGLU: 60 tokens per parameter, in sequences of 128.
# It needs a corpus of 55 MB to stay within one epoch. The study polynorm-settings says which corpus we used.
extends: ../ladder/430k.yaml
name: dense-tuned

model: {activation: {name: swiglu}}
batch: {sequences: 16, length: 128}
budget: {steps: 12640}
optimizer: {kind: adamw, lr: 6e-3}
validation: {sequences: 2048, every_steps: 3160}
checkpoint: {every_steps: 790}
