"""`actbench verdict`: a test of runs that another trainer has logged.

`formats.py` and `text.py` turn a log into entries, whose names `names.py` interprets. `curves.py` follows the entries
to the ends of runs, `variants.py` sorts the paths by variant, and `logs.py` decides which of their files are runs.
`table.py` reads runs from a table instead. `screening.py` decides which runs count, `comparison.py` hands those to
the analysis, and `summary.py` shows its findings.
"""
