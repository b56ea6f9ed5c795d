"""From documents to batches: tokenizers, packed tokens, their order and their masks."""
