# The BERT of `make reproduce`: femto/bert-local for seven times the steps, and compiled.
extends: bert-local.yaml
name: bert-findings

budget: {steps: 4200}
validation: {every_steps: 4200}  # once, since it takes as long as 50 steps
checkpoint: {every_steps: 1400}
hardware: {compile: auto}
