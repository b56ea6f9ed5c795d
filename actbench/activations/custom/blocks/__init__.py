"""A user's whole feed-forward block. D is the model's width, and F the inner width that the block is offered.

It is loaded, checked and kept as an activation of width D, with the option `replaces_block`.

    arguments.py   what its constructor receives
    sizing.py      observes which other arguments set its inner width, and gives them values
    blueprint.py   one call of the constructor, which the other files repeat and vary
    matrices.py    observes which parameters are the matrices of the built-in block
    behaviour.py   observes dropout, other randomness, a residual path, biases and frozen parameters
    hints.py       finds, by trying, the option that a message tells the user to type

nn/custom_block.py puts it into a model.
"""
