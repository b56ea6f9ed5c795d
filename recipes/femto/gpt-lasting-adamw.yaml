# The long runs of `actbench try --optimizer adamw`, at the rate of its first look.
extends: gpt-lasting.yaml
name: gpt-lasting-adamw

optimizer: {kind: adamw, lr: 1e-2}
