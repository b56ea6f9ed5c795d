"""Turns YAML files and `--set` overrides into a validated recipe, or into errors that name the file and line."""
