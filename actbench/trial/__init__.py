"""A trial is the study that `actbench try` plans and runs. run.py shows the whole course, and calls the others:

1. What is asked: defaults.py resolves the options into the trial of request.py, which has a mode (modes.py), models
   (settings.py), two scales (scales.py) and a name (names.py).
2. What is trained: checks.py refuses what cannot be compared, plan.py writes the study, and timing.py tells how long it
   takes. lengths.py goes from a first look to long runs, and ladder.py from one size to the next.
3. What came of it: results/.
"""
