"""What came of a trial.

comparison.py turns its runs into rows (result.py), and analysis/trials.py says what a row shows. conclusions.py turns
the rows into the sentences of advice.py and lasting.py. summary.py shows those, with table.py and figure.py.
"""
