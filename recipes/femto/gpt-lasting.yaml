# The long runs of `actbench try`, which give its verdict: 17 tokens per parameter.
# The built-in corpus is large enough for them.
extends: gpt-quiet.yaml
name: gpt-lasting

budget: {steps: 2800}
validation: {sequences: 4096, every_steps: 1400}
checkpoint: {every_steps: 1400}
hardware: {compile: auto}
