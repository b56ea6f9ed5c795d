# The ranking of league.yaml at GPT-2 small's size, for GELU and the five activations in the papers' claims: 54 runs of
# some hours each on a GPU.
#   actbench study run league-small --launcher slurm --launcher-set partition=gpu --launcher-set gpus_per_node=1
# --set budget.tokens=200_000_000 makes them shorter. Without --set corpus it trains on Wikipedia, from the hub.
# We have never run this study at its full size, and have no results for it.
extends: league.yaml
name: league-small
title: Which activation should I use, at GPT-2 small's size?
about: >-
  Six activations in a GPT of GPT-2 small's size, each at its own best learning rate, on six paired seeds.

experiments:
  - recipe: ../../small/gpt.yaml
    axes:
      seed: [0, 1, 2, 3, 4, 5]
      model.activation.name: [gelu, swiglu, relu2, poly_relu, poly_norm, raf]
    grid:
      optimizer.lr: [4e-4, 8e-4, 1.6e-3]
