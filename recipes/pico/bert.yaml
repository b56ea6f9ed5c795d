# A BERT that ends 2 nats below the unigram loss, after a minute and a half on a CPU core.
extends: ../nano/bert.yaml
name: bert-pico

model: {n_layers: 2, d_model: 64, d_ff: 256, init_std: small, norm_placement: pre, mask_fraction: 0.2}
batch: {sequences: 64, length: 32}
budget: {steps: 1120}
optimizer: {lr: 1.2e-2}
validation: {sequences: 512, every_steps: 140}
checkpoint: {every_steps: 560}
hardware: {compile: never}     # compiling would take half as long as the whole run
