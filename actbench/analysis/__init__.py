"""Statistical analysis of runs. Every command gets its verdicts from this package, and only renders them.

    run folders (observe.py) | other trainers' logs (actbench/verdict) | the published record (scripts/)
        -> rows.Observation: a row per run and metric
        -> compare.compare: pairs them by seed, tests them, and applies Holm's correction
        -> rows.Comparison: the difference, with a verdict (verdicts.py) or the reason for none (reasons.py)

For run folders, start reading at `results.compare_runs`, which chooses what to compare. claims.py, sizes.py
and exchange.py answer further questions from the comparisons.
"""
