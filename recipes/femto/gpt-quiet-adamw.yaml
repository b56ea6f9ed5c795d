# The short runs of `actbench try --optimizer adamw`: femto/gpt-quiet, with a learning rate that suits AdamW.
extends: gpt-quiet.yaml
name: gpt-quiet-adamw

optimizer: {kind: adamw, lr: 1e-2}
