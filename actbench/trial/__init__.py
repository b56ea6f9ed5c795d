"""A trial is the study that one call of `actbench try` writes and runs. Start at run.py, which calls the other modules:

1. The request: defaults.py resolves the options into a `Trial` (request.py). It has the models to train (settings.py),
   an unscaled and a scale-matched recipe per activation (scales.py), and a name (names.py). checks.py validates it.
2. The study file: timing.py turns `--minutes` into steps, ladder.py chooses the model sizes, and plan.py writes it.
3. Training: stages.py trains the part of the study that a verdict needs.
4. Output: results.py finds each activation's rows among the study's, advice.py adds a sentence, and summary.py prints.

A *candidate* is an activation that the user wants a verdict on. A *rung* is one model size of `--ladder`.
"""
