"""A trial is the study that `actbench try` plans and runs. run.py shows the whole course, and calls the others:

1. What is asked: request.py, with its decoder (defaults.py), its models (settings.py) and its two scales (scales.py).
2. What is trained: checks.py refuses what cannot be compared, plan.py writes the study, and timing.py fits it into the
   minutes. ladder.py does that for one size after another.
3. What came of it: comparison.py turns the runs into rows, conclusions.py the rows into advice, and summary.py shows
   both. A row and its words are in report/trial/.
"""
