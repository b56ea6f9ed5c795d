"""From YAML files and `--set` to a checked recipe, or to errors that name the file and line."""
