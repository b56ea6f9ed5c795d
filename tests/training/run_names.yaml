# What test_run_names.py pins. Add a line for a new recipe. A changed line means that stored runs are no longer found.
pretraining:
  femto/bert-findings: bert-findings-gelu-s0-2ad97d05
  femto/gpt-findings: gpt-findings-gelu-s0-ce778c91
  femto/bert-local: bert-femto-local-gelu-s0-0e8534b2
  femto/bert: bert-femto-gelu-s0-d09ba2c2
  femto/gpt-deep: gpt-deep-gelu-s0-0ff1a70e
  femto/gpt-long: gpt-long-gelu-s0-bbef66ff
  femto/gpt-lasting: gpt-lasting-gelu-s0-8c241644
  femto/gpt-lasting-adamw: gpt-lasting-adamw-gelu-s0-4794b17c
  femto/gpt-quiet: gpt-quiet-gelu-s0-693e0f66
  femto/gpt-quiet-adamw: gpt-quiet-adamw-gelu-s0-e6dadc90
  femto/gpt: gpt-femto-gelu-s0-c460270d
  femto/moe: moe-femto-gelu-s0-12e3c003
  fineweb/13m: fineweb-13m-gelu-s0-0873ef82
  fineweb/37m: fineweb-37m-gelu-s0-6b6e6987
  fineweb/124m: fineweb-124m-gelu-s0-6ded4a0f
  ladder/430k: ladder-430k-gelu-s0-fd443320
  ladder/13m: ladder-13m-gelu-s0-eb4b1850
  ladder/35m: ladder-35m-gelu-s0-963be03a
  ladder/110m: ladder-110m-gelu-s0-eb345890
  ladder/2: ladder-2-gelu-s0-f96edf76
  ladder/3: ladder-3-gelu-s0-995c532c
  ladder/4: ladder-4-gelu-s0-499cfe2d
  ladder/5: ladder-5-gelu-s0-c1bfa1b2
  nano/bert-local: bert-nano-local-gelu-s0-3d370a8f
  nano/bert-sizes: bert-sizes-gelu-s0-e17d3e2d
  nano/bert-pairs: bert-pairs-gelu-s0-5273d3a9
  nano/bert-pairs-long: bert-pairs-long-gelu-s0-dd48b915
  nano/bert: bert-nano-gelu-s0-68ab7f2f
  nano/gpt-copying: gpt-copying-swiglu-s0-c9caf8a4
  nano/gpt: gpt-nano-gelu-s0-dbcd0199
  pico/bert-short: bert-short-gelu-s0-96797127
  pico/bert: bert-pico-gelu-s0-a1fb8d34
  pico/gpt: gpt-pico-gelu-s0-720a6a99
  polycom/dense-mini: polycom-dense-mini-poly_norm-s0-413bce34
  polycom/dense-nano-short: polycom-dense-nano-poly_norm-s0-be635464
  polycom/dense-nano: polycom-dense-nano-poly_norm-s0-d51da09c
  polycom/dense-paper-swiglu: polycom-1b-swiglu-s0-a3c25974
  polycom/dense-paper: polycom-1b-poly_norm-s0-c7a04dc4
  polycom/dense-sizes: dense-sizes-swiglu-s0-9d809aea
  polycom/dense-tuned: dense-tuned-swiglu-s0-76819d93
  polycom/dense-tuned-muon: dense-tuned-muon-swiglu-s0-533c497a
  polycom/dense-quiet: polycom-dense-quiet-poly_norm-s0-384db8f5
  polycom/dense-small: polycom-dense-small-poly_norm-s0-636c6fa0
  polycom/moe-mini: polycom-moe-mini-poly_norm-s0-cadb2008
  polycom/moe-nano-short: polycom-moe-nano-poly_norm-s0-5839f051
  polycom/moe-nano: polycom-moe-nano-poly_norm-s0-5b45212a
  polycom/moe-paper: polycom-moe-poly_norm-s0-c7c403ab
  polycom/moe-paper-fsdp: polycom-moe-poly_norm-s0-c7c403ab
  polycom/moe-quiet: polycom-moe-quiet-poly_norm-s0-c259458e
  polycom/moe-small: polycom-moe-small-poly_norm-s0-70020612
  raft/mini/pretrain-bert-gelu: raft-bert-mini-gelu-s0-c390deef
  raft/nano/pretrain-bert-gelu: raft-bert-nano-gelu-s0-c67c4322
  raft/nano/pretrain-bert-raf: raft-bert-nano-raf-s0-28bd055c
  raft/paper/pretrain-bert-gelu: raft-bert-base-gelu-s0-404dbad7
  raft/paper/pretrain-bert-raf: raft-bert-base-raf-s0-0cff4b1e
  rebased/language-pico: language-pico-gelu-rebased-s0-67069590
  rebased/recall-nano: recall-nano-rebased-s0-46b14c9e
  rebased/recall-paper: recall-paper-rebased-s0-8ec7d5a9
  small/bert: bert-small-gelu-s0-790a0f68
  small/gpt: gpt-small-gelu-s0-3382c28a
  nano/bert seed=3: bert-nano-gelu-s3-eedce44b
  nano/bert model.activation.name=raf: bert-nano-raf-s0-b56e7dc3
  nano/bert model.activation.name=raf optimizer.activation.lr=0.01: bert-nano-raf-s0-6a4e6ec4
  nano/bert model.ffn_in_std=as_released: bert-nano-gelu-s0-62a5ac0e
  nano/gpt model.activation.name=swiglu: gpt-nano-swiglu-s0-ec273d21
  nano/gpt model.activation.name=own.py:cube: gpt-nano-cube-s0-4d5705c6
  nano/gpt model.activation.name=relu model.activation_scale=matched: gpt-nano-relu-s0-9a6a8a27
  nano/gpt validation.sets.books=own.py: gpt-nano-gelu-s0-663c80df
  nano/gpt hardware.precision=bf16: gpt-nano-gelu-s0-3791d164
  nano/gpt hardware.checkpoint_activations=true: gpt-nano-gelu-s0-dbcd0199
  nano/gpt optimizer.kind=muon: gpt-nano-gelu-s0-a24075fe
  polycom/moe-nano batch.accumulate=2: polycom-moe-nano-poly_norm-s0-321bd7da
finetuning:
  sst2 gelu: gelu-sst2-all-s1-59fa597f
  sst2 raf: raf-sst2-all-s1-59fa597f
  sst2 gelu activation_lr=0.01: gelu-sst2-all-s1-59fa597f
  sst2 raf activation_lr=0.01: raf-sst2-all-s1-7c0eb51a
  sst2 gelu train_size=100: gelu-sst2-100-s1-6b194c49
  sst2 gelu clip_norm=null: gelu-sst2-all-s1-c8662c7c
  sst2 gelu keep_weights=true: gelu-sst2-all-s1-59fa597f
  sst2 gelu tune=bitfit: gelu-sst2-all-s1-a97d9dd0
  sst2 gelu protocol=official epochs=2 lr=0.001: gelu-sst2-all-s1-fe316ee8
  squad gelu: gelu-squad-all-s1-77b0d2e9
  squad raf doc_stride=32: raf-squad-all-s1-6e48c09d
protocols:
  raft/nano/glue-full: c7dc1732 d8e5e0c3
  raft/nano/glue-low: 06041969 b60a8e30 20047a61 a4cb41ec
  raft/nano/parameter-efficient: 75b34d86 068adb1f c3801b1d 80e2cba3
  raft/nano/squad: 4f9c64d9 d006c5b0 98e30e30 fde69248 208379fe 0337c02b
  raft/nano/transfer: fa858fdd 98e30e30
  raft/paper/glue-full: 4e318ca3 1650a8d3
  raft/paper/glue-low: a943daed cb360f63 b2e75238 3c27d75e
  raft/paper/parameter-efficient: 75b34d86 068adb1f c3801b1d 5e4719d1
  raft/paper/squad: f9f9965f 07ff225c 203400b6 448e50ed 195df9ae 7de0f3b7
  raft/paper/transfer: 395989bd 203400b6
defaults:
  bert: {name: r, seed: 0, model.n_layers: 2, model.d_model: 64, model.n_heads: 2, model.d_ff: 256, model.dropout: 0.1,
    model.activation.name: gelu, model.activation_overrides: [], model.ffn_width: matched, model.activation_scale: as_written,
    model.init_std: 0.02, model.family: bert, model.positions: learned, model.norm_placement: post, model.norm_eps: 1.0e-12,
    model.mask_fraction: 0.15, model.ffn_in_std: matched, model.embedding_norm: true, model.head_gelu: erf,
    model.attention_start: random, model.pooling: cls, batch.echo: 0.0,
    finetuning.lr: null, finetuning.length: null, finetuning.center_scores: false,
    corpus.source: builtin, tokenizer.kind: wordpiece, tokenizer.vocab_size: 8192, tokenizer.lowercase: true,
    tokenizer.file: null, batch.sequences: 64, batch.length: 128, batch.accumulate: 1, batch.separate_documents: false,
    budget.steps: 1, budget.tokens: null, budget.minutes: null, optimizer.kind: adamw, optimizer.lr: 0.001,
    optimizer.muon_lr: null, optimizer.betas: [0.9, 0.98], optimizer.eps: 1.0e-08, optimizer.eps_before_bias_correction: false,
    optimizer.weight_decay: 0.01, optimizer.clip_norm: 1.0, optimizer.activation.lr: null, optimizer.activation.lr_multiplier: null,
    optimizer.activation.weight_decay: null, optimizer.activation.schedule: same, optimizer.activation.frozen: false,
    optimizer.activation.unfreeze_after: null, optimizer.activation.whiten: false, optimizer.activation.clip_apart: false,
    optimizer.activation_overrides: [], schedule.kind: linear, schedule.warmup_fraction: 0.01, schedule.final_fraction: 0.0,
    schedule.decay_fraction: 0.2,
    validation.fraction: 0.05, validation.sequences: 512, validation.every_steps: 100, validation.sets: {},
    checkpoint.every_steps: 500, hardware.device: auto, hardware.precision: auto, hardware.compile: auto,
    hardware.deterministic: false, hardware.strategy: single, hardware.devices: 1, hardware.nodes: 1, hardware.checkpoint_activations: false,
    hardware.peak_tflops: null, logging.every_steps: 10, logging.ranks: false, logging.tensorboard: false,
    logging.trackio: false, logging.wandb: false, logging.mlflow: false, start: null}
  gpt: {model.n_layers: 2, model.d_model: 64, model.n_heads: 2, model.d_ff: 64, model.dropout: 0.1, model.activation.name: gelu,
    model.activation_overrides: [], model.ffn_width: matched, model.activation_scale: as_written, model.init_std: 0.02,
    model.family: gpt, model.layout: llama, model.n_kv_heads: null, model.qk_norm: false, model.moe.experts: 4,
    model.moe.top_k: 1, model.moe.d_expert: 64, model.moe.load_balance: 0.01, model.moe.load_balance_over: step,
    model.moe.router_z: 0.001, model.moe.normalize_top_k: false, model.moe.activation_sharing: layer, model.norm_eps: 1.0e-05,
    model.rope_theta: 10000.0, model.tie_embeddings: true, model.init_outputs: scaled, model.recency_bias: false,
    model.copying_heads: 0, optimizer.muon_momentum: 0.95}
  sst2: {train_size: null, tune: full, protocol: raft, keep_weights: false, epochs: 20, batch_size: 32, accumulate: null,
    length: 128, lr: 5.0e-05, activation_lr: null, activation_whiten: null, activation_clip_apart: null,
    weight_decay: 0.1, activation_weight_decay: null, warmup_fraction: 0.0, clip_norm: 1.0, eps: 1.0e-08,
    eps_before_bias_correction: false, patience: 10, precision: auto, compile: auto, logger: null, checkpoint_activations: false}
  squad: {train_size: null, tune: full, protocol: raft, keep_weights: false, epochs: 10, batch_size: 32, accumulate: null,
    length: 384, lr: 0.0001, activation_lr: 0.0005, activation_whiten: null, activation_clip_apart: null,
    weight_decay: 0.1, activation_weight_decay: null, warmup_fraction: 0.0, clip_norm: 1.0, eps: 1.0e-08,
    eps_before_bias_correction: false, patience: 10, precision: auto, compile: auto, logger: null, checkpoint_activations: false,
    max_query_length: 64, doc_stride: 128, n_best_size: 20, max_answer_length: 30}
  apl: {hinges: 5, sharing: layer}
  clamped_swiglu: {alpha: 1.702, limit: 7.0}
  elu: {alpha: 1.0}
  geglu: {approximate: none}
  gelu: {approximate: none}
  glu: {inner: sigmoid, inner_options: null}
  leaky_relu: {slope: 0.01}
  leaky_relu2: {slope: 0.5}
  poly_norm: {order: 3, norm: rms, eps: 1.0e-06}
  poly_norm_glu: {order: 3, norm: rms, eps: 1.0e-06}
  poly_prelu: {order: 3, sharing: layer}
  poly_relu: {order: 3, sharing: layer}
  poly_relu_norm: {order: 3, norm: rms, eps: 1.0e-06}
  polycom: {kind: 1, inner: norm, order: 3, inner_options: null, sharing: layer}
  prelu: {sharing: layer}
  raf: {degrees: [5, 4], version: A, init: gelu, numerator: null, denominator: null, outside: extrapolate, range: [
      -3.0, 3.0], sharing: layer}
  rbf: {count: 13, range: [-6.0, 6.0], init: gelu, sharing: layer}
  softplus: {beta: 1.0}
  splash: {hinges: [0.0, 1.0, 2.0, 2.5], sharing: layer}
  srelu: {sharing: layer}
  swish_beta: {sharing: layer}
  xielu: {sharing: layer}
