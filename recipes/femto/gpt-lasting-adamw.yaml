# The long runs of `actbench try --optimizer adamw`. They use the same learning rate as its short runs.
extends: gpt-lasting.yaml
name: gpt-lasting-adamw

optimizer: {kind: adamw, lr: 1e-2}
