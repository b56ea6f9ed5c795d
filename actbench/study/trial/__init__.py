"""A trial is the study that `actbench try` plans and runs."""
