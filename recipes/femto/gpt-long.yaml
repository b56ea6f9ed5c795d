# The league's decoder: femto/gpt for 15 tokens a parameter, which takes a CPU core a minute. It needs 6 MB of text to repeat none.
# It was chosen on seeds 20 to 25, for its cost and for the small spread of its losses. Without QK-norm, GELU's loss at its best
# learning rate varied twice as much between seeds.
extends: gpt.yaml
name: gpt-long

model: {n_heads: 4, qk_norm: true}
batch: {sequences: 64}
budget: {steps: 1950}
optimizer: {lr: 1e-2}
validation: {fraction: 0.15, sequences: 8192, every_steps: 650}  # of the league's twenty books, two are held out
checkpoint: {every_steps: 1950}
