"""A recipe under Lightning's own Trainer: `PretrainingModule` (pretraining.py) and `PretrainingData` (data.py).

The rules of a step are those of the commands, in ../module.py, and module.py has the Trainer's hooks for them.
checks.py has what a Trainer cannot follow, and watch.py notices where a fit leaves the recipe. record.py has what a
checkpoint holds, and importing.py makes a run of one.
"""
