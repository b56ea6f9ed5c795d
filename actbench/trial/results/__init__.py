"""What `actbench try` shows: its table, its figure and its advice."""
