"""Loads and checks a custom activation such as "mine.py:MyAct", and copies its source files into the run.

With that copy, the run can be opened later without the original file. The modules, in the order of use:

    loading.py       finds the object in its file; execution.py runs the file, and isolation.py undoes its side effects
    module_state.py  sees whether a run has changed the file's globals, when the file is loaded again for the next run
    adapter.py       wraps the object as an Activation; blocks/ adds support for whole feed-forward blocks
    construction.py  calls the constructor; cpu_only.py keeps the new tensors on the CPU
    faults.py        quick checks, which run for every recipe
    check.py         thorough checks for `activations check` and `try`, with test inputs from check_subject.py
    sources.py       lists the files to copy into a run; source_hash.py hashes them for the run's name
    rehearsal.py     verifies that the copied files compute the same results as the originals
    fingerprint.py   summarises what the function computes, so that a changed package is noticed
"""
