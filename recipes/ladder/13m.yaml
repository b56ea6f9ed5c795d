# The third model size of `actbench try --ladder` in 0.8: a LLaMA-style GPT. We have not run it on a GPU.
# Depth, width, optimiser and schedule are those of Pythia-31M (EleutherAI/pythia, models/31M).
name: ladder-13m

model:
  family: gpt
  layout: llama                # rotary positions, RMSNorm, no biases; on a GPU, torch's fused causal attention
  n_layers: 6
  d_model: 256
  n_heads: 8
  d_ff: 1024
  dropout: 0.0
  init_std: small

corpus: {source: hub, dataset: HuggingFaceFW/fineweb-edu, subset: sample-10BT, max_tokens: 230_000_000}
tokenizer: {kind: byte_bpe, vocab_size: 32000}   # LLaMA's size
batch: {sequences: 64, length: 512}              # far smaller than Pythia's batch, which would leave a hundred steps
budget: {steps: 6720}
optimizer: {lr: 1e-3, betas: [0.9, 0.95], eps: 1e-8, weight_decay: 0.1, clip_norm: 1.0}
schedule: {kind: cosine, warmup_fraction: 0.01, final_fraction: 0.1}
validation: {fraction: 0.01, sequences: 2048, every_steps: 1000}
checkpoint: {every_steps: 1000}
