"""A trial is the study that `actbench try` plans and runs. run.py shows the whole course, and calls the others:

1. What is asked: request.py, with its decoder (defaults.py), its models (settings.py) and its two scales (scales.py).
2. What is trained: checks.py refuses what cannot be compared, plan.py writes the study, and timing.py tells how long it
   takes. lengths.py goes from a first look to long runs, and ladder.py from one size to the next.
3. What came of it: results/.

released.py has all that serves only the commands and the stored trials of earlier releases.
"""
