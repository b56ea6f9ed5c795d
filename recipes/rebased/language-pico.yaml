# The GPT of the study rebased-language: pico/gpt with longer sequences and twice as many steps.
extends: ../pico/gpt.yaml
name: language-pico

model: {attention: rebased, n_heads: 4}  # heads of width 16, as in the paper
batch: {sequences: 16, length: 64}
budget: {steps: 1120}
optimizer: {lr: 6e-3}
validation: {sequences: 1024, every_steps: 280}
checkpoint: {every_steps: 1120}
hardware: {precision: fp32, compile: never}
