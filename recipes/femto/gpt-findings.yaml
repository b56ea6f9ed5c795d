# The decoder of `make reproduce`: the league's, with PolyCom's AdamW, compiled and on the built-in text.
# On the league's books and tuning seed, its rate was the best of three for each of SwiGLU, PolyNorm and PolyReLU.
extends: gpt-long.yaml
name: gpt-findings

validation: {fraction: 0.05, sequences: 4096, every_steps: 1950}
checkpoint: {every_steps: 650}
hardware: {compile: auto}
