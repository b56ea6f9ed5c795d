# PolyCom's dense model with 12 layers of width 768: some hours on one GPU. The size is our choice.
extends: ../small/gpt.yaml
name: polycom-dense-small

model:
  tie_embeddings: false        # paper
  activation: {name: poly_norm}  # 3,072 wide; swiglu gets 2,048, 2/3 of it, as in the paper

optimizer:
  activation:
    weight_decay: 0.0          # paper
