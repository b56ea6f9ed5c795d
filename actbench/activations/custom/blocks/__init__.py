"""Support for a custom feed-forward block. D is the model's width, and F the inner (hidden) width offered to the block.

A block is loaded, checked and stored like an activation of width D, with the option `replaces_block`.

    arguments.py   chooses the constructor's arguments by their names
    sizing.py      detects which other arguments set the inner width, and chooses their values
    blueprint.py   BlockFactory: a constructor call that the other modules repeat and vary
    matrices.py    detects which parameters are the gate, up and down projections
    behaviour.py   detects dropout, other randomness, a residual connection, biases and frozen parameters
    hints.py       searches for the option that an error message should suggest

nn/custom_block.py inserts the block into a model.
"""
