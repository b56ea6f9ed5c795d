# The fourth model size of `actbench try --ladder` in 0.8, with the depth, width and learning rate of Pythia-70M.
# We have not run it on a GPU.
extends: 13m.yaml
name: ladder-35m

model: {d_model: 512, d_ff: 2048}
corpus: {max_tokens: 620_000_000}
batch: {length: 1024}
budget: {steps: 9200}
