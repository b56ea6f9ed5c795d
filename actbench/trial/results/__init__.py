"""The results of a trial: rows, advice, tables and figures.

comparison.py turns the runs into rows (result.py), and analysis/trials.py decides what each row shows. conclusions.py
chooses the advice on each activation, whose sentences are in advice.py and gain_retention.py. summary.py presents the
advice together with the tables (table.py) and the figure (figure.py).
"""
