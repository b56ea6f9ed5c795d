# dense-nano.yaml with half the steps, for the many runs of the ablations.
extends: dense-nano.yaml

budget:
  steps: 200
