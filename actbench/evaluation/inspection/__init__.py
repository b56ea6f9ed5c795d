"""What `actbench analyze` measures inside a model."""
