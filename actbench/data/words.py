"""`Encoder` has moved to tokenizer.py."""

from actbench.data.tokenizer import Encoder

__all__ = ["Encoder"]
