"""The built-in activations, one file per family."""
