"""What only the stored data of earlier releases needs. Nothing here serves their programs.

    compat.py            finds a planned run that is stored under another name, and tells the faults of stored runs
    corrected.py         loads a user's code by the rules that it was trained with
    block_arguments.py   the constructor's arguments that 0.2 gave a user's block
    positions.py         further training that had cut a model's positions
    module_paths.py      the former paths of the shipped studies' activations

Any package may import from here. The readers of old Trainer checkpoints and of swapped models are a few lines each, and
stay beside today's readers.
"""
