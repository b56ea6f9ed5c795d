"""Compiling once for several runs: which of them can share the code (keys.py), and making it (warm_up.py).

Compiling a small model takes about as long as training it. A local study therefore compiles once, in a process from
which it forks each run (study/launchers/template.py).
"""
