"""Turns documents into batches: tokenizers, packing, sample order and masking."""
