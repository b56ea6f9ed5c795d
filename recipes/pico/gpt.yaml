# A GPT that ends 2 nats below the unigram loss, after half a minute on a CPU core.
extends: ../nano/gpt.yaml
name: gpt-pico

model: {d_model: 64, n_heads: 2, d_ff: 256}
batch: {sequences: 32, length: 32}
budget: {steps: 560}
optimizer: {lr: 1e-2}
schedule: {kind: linear, final_fraction: 0.0}
validation: {sequences: 512, every_steps: 80}
checkpoint: {every_steps: 560}
