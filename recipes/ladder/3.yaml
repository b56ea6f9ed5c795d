# The third model size in the scaling ladder of short runs, and the largest for a CPU.
extends: 2.yaml
name: ladder-3

model: {n_layers: 4, d_model: 128, d_ff: 512}
batch: {sequences: 12, length: 256}
budget: {steps: 700}
optimizer: {lr: 2e-2}          # with GELU, better than half or twice this value
validation: {sequences: 384, every_steps: 350}
checkpoint: {every_steps: 175}
hardware: {compile: auto}
