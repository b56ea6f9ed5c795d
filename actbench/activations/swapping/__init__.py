"""Puts an activation into anybody's model: what `actbench.swap`, `parameter_groups` and `restore` do."""
