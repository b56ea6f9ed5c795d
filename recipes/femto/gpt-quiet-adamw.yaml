# The first look of `actbench try --optimizer adamw`: the same model, at the rate that suits AdamW.
extends: gpt-quiet.yaml
name: gpt-quiet-adamw

optimizer: {kind: adamw, lr: 1e-2}
