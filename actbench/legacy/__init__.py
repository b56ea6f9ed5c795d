"""Support for data stored by earlier releases. Nothing here keeps old Python APIs working.

    compat.py            finds a planned run that is stored under another name, and lists the bugs that affected a run
    corpora.py           corpora as releases up to 0.8 read them: their built-in corpus, splits and copies
    corrected.py         loads custom code by the rules of the release that trained it
    block_arguments.py   the constructor arguments that 0.2 passed to a custom block
    positions.py         continued pre-training runs that truncated the model's context length
    draws.py             a key in exported studies that chose how training examples were sampled
    outer_space.py       results on tasks whose texts were tokenised with the white space around them
    module_paths.py      the former import paths of the shipped studies' activations
    trial_names.py       the recipe keys that a trial's name hashes even at their defaults

Any package may import from here. Old Trainer checkpoints and old swapped models each take only a few lines to read, so
that code stays next to the current readers.
"""
