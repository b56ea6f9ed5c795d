"""From runs to verdicts. Every command decides here, once; the packages above only render what was found.

    run folders (from_runs.py) | other trainers' logs (actbench/verdict) | the rows of our own results
        -> observations.py: one value of one run, and what makes a comparison unfair
        -> findings.py: `compare` pairs them by seed, tests them, and corrects each family of tests
        -> verdicts.py: the rule that reads a verdict off a confidence interval

comparisons.py groups run folders (cohorts.py, suites.py), and chooses which variants to compare. claims.py and
trials.py draw the conclusions of a study and of `actbench try` from the findings.
"""
