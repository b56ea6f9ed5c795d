"""`actbench verdict`: significance tests on runs that another trainer has logged.

A *variant* is one of the alternatives being compared, such as an activation, and has a run per seed.

`formats.py` and `text.py` parse a log into entries, and `names.py` interprets the metric names in them. `curves.py`
splits the entries into runs and finds each run's last validation. `variants.py` groups the paths by variant, and
`logs.py` decides which of their files are runs. `table.py` reads runs from a table instead. `screening.py` decides
which runs to include, `comparison.py` passes them to the analysis, and `summary.py` shows its findings.
"""
