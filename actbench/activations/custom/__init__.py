"""A user's own activation: loading, wrapping, checking, and the files that a run keeps of it."""
