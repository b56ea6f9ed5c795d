"""Zero-shot evaluation: a decoder's likelihood of each answer, and the accuracy that follows."""
