# moe-nano.yaml with half the steps, for the many runs of the ablations.
extends: moe-nano.yaml

budget:
  steps: 200
