# A GPT the size of GPT-2 small, on 20 tokens of FineWeb-Edu per parameter. We have not trained it to the end.
# Architecture, batch, optimiser and schedule follow modded-nanogpt's AdamW run of June 2024:
# https://github.com/KellerJordan/modded-nanogpt/tree/b6b0a0d3
# Its published validation loss is 3.2818, after 5 B tokens of FineWeb. docs/gpu.md lists the differences.
name: fineweb-124m

model:
  family: gpt
  layout: llama                # rotary positions, RMSNorm, no biases
  n_layers: 12
  d_model: 768
  n_heads: 12
  d_ff: 3072
  dropout: 0.0

corpus: {source: hub, dataset: HuggingFaceFW/fineweb-edu, subset: sample-10BT, max_tokens: 2_500_000_000}
tokenizer: {file: "hf:openai-community/gpt2"}
batch: {sequences: 512, length: 1024, accumulate: 8}
budget: {steps: 4713}
optimizer: {lr: 1.8e-3, betas: [0.9, 0.95], weight_decay: 0.1}
schedule: {kind: wsd, warmup_fraction: 0.027, decay_fraction: 0.215}
validation: {fraction: 0.005, sequences: 10240, every_steps: 2000}
