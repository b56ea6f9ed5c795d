# femto/gpt-long with six layers and sequences of 256 tokens. The numbers of tokens and steps are the same.
extends: gpt-long.yaml
name: gpt-deep

model: {n_layers: 6}
batch: {sequences: 4, length: 256}
optimizer: {lr: 6e-3}
validation: {sequences: 512}
hardware: {compile: auto}
