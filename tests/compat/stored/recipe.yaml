name: stored
model: {family: bert, n_layers: 1, d_model: 16, n_heads: 2, d_ff: 16, activation: {name: raf}}
corpus: {source: files, files: [prose.jsonl]}
tokenizer: {kind: wordpiece, vocab_size: 300}
batch: {sequences: 4, length: 16}
budget: {steps: 40}
optimizer: {lr: 1e-2}
validation: {fraction: 0.2, sequences: 8}
hardware: {compile: never, precision: fp32}
