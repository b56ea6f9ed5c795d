# The league's decoder with six layers and sequences of 256 tokens. It trains on as many tokens, in as many steps.
extends: gpt-long.yaml
name: gpt-deep

model: {n_layers: 6}
batch: {sequences: 4, length: 256}
optimizer: {lr: 6e-3}
validation: {sequences: 512}
hardware: {compile: auto}
