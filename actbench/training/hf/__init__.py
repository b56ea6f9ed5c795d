"""All conversion from and to Hugging Face's `transformers`."""
