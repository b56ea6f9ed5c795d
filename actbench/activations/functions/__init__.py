"""The built-in activations, a file for each family."""
