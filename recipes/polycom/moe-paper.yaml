# PolyCom's mixture of experts (Zhuo et al., ICLR 2025, arXiv 2411.03884): OLMoE-1B-7B (Muennighoff et al. 2024, arXiv
# 2409.02060) with PolyNorm, 6.92 B parameters, 1.28 B of them active. "Released config" is
# moe_model/configs/exps/OLMoE-1B-7B-0924_PolyNorm.yml of BryceZhuo/PolyCom. The paper ran one seed.
# It needs eight GPUs of 80 GB: moe-paper-fsdp.yaml shards it across them.
#
# Where this departs from the paper or its code:
# - The released code balances the experts' load over each device's 4 sequences. Here it is balanced over all 32
#   sequences of a micro-batch.
# - The paper validates on eleven other datasets, such as C4 and WikiText-103. Here validation is on held-out data;
#   `validation.sets` adds other datasets.
# - The released config truncates the initial weights at three standard deviations. Here they are not truncated.
# - Its cosine schedule reaches 10% after 5,000 B tokens, 25 times as many as were trained on. At 201 B it is still at
#   99.6% of its peak, so here the learning rate is constant.
# - It applies weight decay to the norms too. Here no vector has weight decay.
# - It skips sequences with long repetitions. Here they are trained on.
# - Its tokenizer is GPT-NeoX's for Dolma. Here a byte-level BPE of the embedding's size is trained instead.
# - OLMoE-mix-0924 is not downloaded. Its JSON lines are read from the working folder, and every file there is packed.
#   The whole dataset has 4,060 B tokens, so a twentieth of each source is enough.
name: polycom-moe
seed: 0

model:
  family: gpt
  layout: llama                # released config: RoPE, RMSNorm, no biases
  n_layers: 16                 # released config
  d_model: 2048                # released config
  n_heads: 16                  # released config
  dropout: 0.0                 # released config
  norm_eps: 1e-5               # OLMo's default
  rope_theta: 10000.0          # OLMo's default
  qk_norm: true                # released config: attention_layer_norm
  tie_embeddings: false        # released config
  init_std: 0.02               # released config: init_fn normal
  init_outputs: same           # released config: the same standard deviation for all weights
  activation: {name: poly_norm, order: 3, norm: rms, eps: 1e-6}  # released code; the paper's Eq. 3 differs: norm l2
  moe:
    experts: 64                # released config
    top_k: 8                   # released config
    d_expert: 1536             # released config; swiglu gets 1,024, OLMoE's
    load_balance: 0.01         # released config
    load_balance_over: micro_batch  # see above
    router_z: 0.001            # released config; its megablocks divides it by top_k, and so does actbench
    normalize_top_k: false     # OLMoE
    activation_sharing: layer  # released code

corpus:
  source: files
  files: [olmoe-mix-0924/**/*.json*]  # paper: OLMoE-mix-0924
  text_field: text

tokenizer:
  kind: byte_bpe
  vocab_size: 50304            # released config: the embedding's size

batch:
  sequences: 1024              # released config: 4,194,304 tokens per step
  length: 4096                 # released config
  accumulate: 32               # released config: 4 sequences at a time on each of eight devices

budget:
  tokens: 201_000_000_000      # paper: about 201 B

optimizer:
  lr: 4e-4                     # released config
  betas: [0.9, 0.95]           # released config
  eps: 1e-8                    # released config
  weight_decay: 0.1            # released config
  clip_norm: 1.0               # released config
  activation:
    weight_decay: 0.0          # paper
    schedule: same             # the coefficients follow the same schedule as the weights

schedule:
  kind: constant               # see above
  warmup_fraction: 0.0522      # released config: 10,485,760,000 tokens, 2,500 steps

validation:
  fraction: 0.0005             # our choice
  sequences: 1024              # our choice
  every_steps: 1000            # our choice

checkpoint:
  every_steps: 1000            # our choice

hardware:
  precision: bf16              # released config
  checkpoint_activations: true  # our choice, to fit 80 GB
