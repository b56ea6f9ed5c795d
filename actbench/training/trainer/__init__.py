"""A recipe under Lightning's own Trainer: `PretrainingModule` (pretraining.py) and `PretrainingData` (data.py).

The rules of a step are those of the commands, in ../module.py. checks.py has what a Trainer cannot follow.
record.py has what a checkpoint holds, and importing.py makes a run of one.
"""
