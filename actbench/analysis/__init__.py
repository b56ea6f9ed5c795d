"""Statistical analysis of runs. Every command gets its verdicts from this package, and only renders them.

    run folders (from_runs.py) | other trainers' logs (actbench/verdict) | the published results
        -> observations.py: one metric value per run, and the checks that a comparison is fair
        -> findings.py: `compare` pairs them by seed, tests them, and applies Holm's correction
        -> verdicts.py: the rule that turns a confidence interval into a verdict

comparisons.py groups run folders (cohorts.py, suites.py), and chooses which variants to compare. claims.py and
trials.py draw the conclusions of a study and of `actbench try` from the findings.
"""
