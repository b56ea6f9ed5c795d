"""Labelled tasks for fine-tuning and zero-shot evaluation, with one module per family of tasks."""
