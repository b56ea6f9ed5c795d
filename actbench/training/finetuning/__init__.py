"""Fine-tuning a pre-trained BERT on labelled tasks."""
