# Associative recall, scaled down to a minute on a CPU core.
# The recipe was chosen with softmax attention alone, which had to exceed 95% accuracy.
extends: recall-paper.yaml
name: recall-nano

model: {d_model: 64, n_heads: 4, init_std: small}
corpus: {pairs: 16}
tokenizer: {vocab_size: 512}
batch: {sequences: 32, length: 64, accumulate: 1}
budget: {steps: 1500}
optimizer: {lr: 1.2e-2}           # the best for rebased; based needs 6e-3, and softmax 3e-3
schedule: {warmup_fraction: 0.1}  # with the paper's initial weights and no warm-up, softmax is still near chance at the end
validation: {sequences: 1000, every_steps: 250}
checkpoint: {every_steps: 1500}
hardware: {precision: fp32, compile: never}
