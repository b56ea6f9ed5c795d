"""Reads the documents of a corpus, and splits them into training and held-out data."""
