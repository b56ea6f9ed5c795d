"""The results of a trial: rows, advice, tables and figures.

A *row* (result.py) compares one activation with the baseline in one model. comparison.py turns the runs into rows, and
analysis/trials.py decides each row's verdict. conclusions.py chooses the advice on each activation, and advice.py and
gain_retention.py put it into words. summary.py presents the advice together with the tables (table.py) and the figure
(figure.py).
"""
