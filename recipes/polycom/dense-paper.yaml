# PolyCom's dense 1B model (Zhuo et al., ICLR 2025, arXiv 2411.03884) with PolyNorm: 1,345,423,456 parameters.
# "Released script" is that of BryceZhuo/PolyCom. The paper ran one seed.
# It needs one GPU of 80 GB. For eight, add --set hardware.strategy=fsdp --set hardware.devices=8 --set batch.accumulate=2.
#
# Where this departs from the paper or its code:
# - The learning rate ends at 3e-5, as in the released script. The paper says 1.5e-5, which is
#   `--set schedule.final_fraction=0.05`.
# - There is no dropout. The released script leaves Megatron's 0.1 on; whether the paper's runs did is not known.
# - LLaMA's tokenizer is neither WordPiece nor byte-level BPE, so a byte-level BPE of the same size is trained instead.
# - RedPajama-1T is not downloaded. Its JSON lines are read from the working folder, with one subfolder per source.
name: polycom-1b
seed: 0

model:
  family: gpt
  layout: llama                # paper: RoPE, RMSNorm, no biases, as LLaMA-2
  n_layers: 24                 # paper
  d_model: 2048                # paper
  n_heads: 16                  # paper
  d_ff: 8256                   # paper: 3/2 of SwiGLU's 5504
  dropout: 0.0                 # as LLaMA-2; see above
  norm_eps: 1e-5               # paper
  rope_theta: 10000.0          # as LLaMA-2
  tie_embeddings: false        # paper
  init_std: small              # released code: sqrt(2 / (5 d_model)), residual outputs divided by sqrt(2N)
  activation: {name: poly_norm, order: 3, norm: rms, eps: 1e-6}  # released code; the paper's Eq. 3 differs: norm l2

corpus:
  source: mixture
  parts:                       # paper: RedPajama-1T, weighted by its data card's billions of tokens; max_tokens: our caps for 100 B tokens
    - {weight: 878, source: files, files: [redpajama-1t/common_crawl/**/*.jsonl*], max_tokens: 73_000_000_000}
    - {weight: 175, source: files, files: [redpajama-1t/c4/*.jsonl*], max_tokens: 15_000_000_000}
    - {weight: 59, source: files, files: [redpajama-1t/github/*.jsonl*], max_tokens: 5_000_000_000}
    - {weight: 28, source: files, files: [redpajama-1t/arxiv/*.jsonl*], max_tokens: 3_000_000_000}
    - {weight: 26, source: files, files: [redpajama-1t/book/*.jsonl*], max_tokens: 3_000_000_000}
    - {weight: 24, source: files, files: [redpajama-1t/wikipedia/*.jsonl*], max_tokens: 2_000_000_000}
    - {weight: 20, source: files, files: [redpajama-1t/stackexchange/*.jsonl*], max_tokens: 2_000_000_000}

tokenizer:
  kind: byte_bpe
  vocab_size: 32000            # paper: LLaMA's

batch:
  sequences: 64                # released script: 262,144 tokens per step
  length: 4096                 # paper
  accumulate: 16               # our choice: 4 sequences at a time

budget:
  tokens: 100_000_000_000      # released script; the paper's curves run to 250 B

optimizer:
  lr: 3e-4                     # paper
  betas: [0.9, 0.95]           # paper
  eps: 1e-8                    # paper
  weight_decay: 0.1            # paper
  clip_norm: 1.0               # paper
  activation:
    weight_decay: 0.0          # paper
    schedule: same             # the coefficients follow the same schedule as the weights

schedule:
  kind: cosine                 # paper
  warmup_fraction: 0.0062      # released script: 620 M tokens
  final_fraction: 0.1          # released script; see above

validation:
  fraction: 0.0005             # our choice
  sequences: 1024              # our choice
  every_steps: 1000            # our choice

checkpoint:
  every_steps: 1000            # our choice

hardware:
  precision: bf16              # paper
