# polycom/dense-tuned, with Muon instead of AdamW.
extends: dense-tuned.yaml
name: dense-tuned-muon

optimizer: {kind: muon, lr: 1e-2, muon_momentum: 0.95}
