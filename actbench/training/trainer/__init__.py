"""Trains a recipe with Lightning's Trainer: `PretrainingModule` (pretraining.py) and `PretrainingData` (data.py).

The training step is defined in ../module.py and shared with actbench's commands. This package's module.py calls it from
the Trainer's hooks. checks.py rejects settings that a Trainer cannot follow, and watch.py detects deviations from the
recipe during a fit. record.py defines what actbench adds to a checkpoint, and importing.py converts a checkpoint into a
run.
"""
