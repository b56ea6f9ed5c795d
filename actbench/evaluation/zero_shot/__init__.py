"""Zero-shot evaluation: a GPT's likelihood of each answer, and the resulting accuracy."""
