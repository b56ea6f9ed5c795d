"""A trial is the study that one call of `actbench try` plans and runs. Start at run.py, which calls the other modules:

1. The request: defaults.py resolves the options into a `Trial` (request.py). It has a mode (modes.py), the models to
   train (settings.py), an unscaled and a scale-matched recipe per activation (scales.py), and a name (names.py).
2. Training: checks.py rejects invalid comparisons, plan.py writes the study, and timing.py estimates its duration.
   lengths.py trains short and then long runs, and ladder.py trains one model size after another.
3. Results: results/ has the verdicts, the advice, the tables and the figure.

A *candidate* is an activation that the user wants a verdict on. A *rung* is one model size of `--ladder`.
"""
