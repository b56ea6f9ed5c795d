# The BERT of `make reproduce`: femto/bert-local, compiled and trained for seven times as many steps.
extends: bert-local.yaml
name: bert-findings

budget: {steps: 4200}
validation: {every_steps: 4200}  # only once, because validation takes as long as 50 steps
checkpoint: {every_steps: 1400}
hardware: {compile: auto}
