"""A user's own activation, from "mine.py:MyAct" to a run that can be opened without that file.

The files, in the order in which they come into play:

    loading.py       finds the object in its file, which execution.py runs under the guard of isolation.py
    adapter.py       wraps it as an activation; blocks/ adds what a whole feed-forward block needs
    construction.py  calls its constructor, which cpu_only.py keeps off the GPU
    faults.py        tests it quickly, for every recipe
    check.py         tests it for `activations check` and `try`, on the inputs of check_subject.py
    sources.py       lists the files that a run keeps, and names the run by source_hash.py
    rehearsal.py     verifies that the kept files compute what the user's files do
"""
