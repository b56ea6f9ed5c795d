# pico/gpt for 15 tokens a parameter, which takes a CPU core one to two minutes. It needs 8 MB of text to repeat none.
extends: gpt.yaml
name: gpt-long

budget: {steps: 2450}
optimizer: {lr: 6e-3}
validation: {fraction: 0.15, sequences: 4096, every_steps: 490}  # of twenty books, two are held out
checkpoint: {every_steps: 2450}
hardware: {precision: fp32, compile: never}
