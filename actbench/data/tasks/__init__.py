"""Labelled tasks for fine-tuning and zero-shot evaluation, a file for each family."""
