"""Fine-tuning a pre-trained BERT or GPT on labelled tasks."""
