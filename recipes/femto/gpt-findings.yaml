# The GPT of `make reproduce`: femto/gpt-long, compiled and on the built-in corpus. It uses AdamW, like PolyCom.
# On the books and the tuning seed of the study league-long, its learning rate was the best of three for each of SwiGLU,
# PolyNorm and PolyReLU.
extends: gpt-long.yaml
name: gpt-findings

validation: {fraction: 0.05, sequences: 4096, every_steps: 1950}
checkpoint: {every_steps: 650}
hardware: {compile: auto}
