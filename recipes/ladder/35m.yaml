# The fourth rung of `actbench try --ladder`, with the depth, width and rate of Pythia-70M. It has not run on a GPU.
extends: 13m.yaml
name: ladder-35m

model: {d_model: 512, d_ff: 2048}
corpus: {max_tokens: 620_000_000}
batch: {length: 1024}
budget: {steps: 9200}
