"""Parameter groups, the learning rate schedule, activation coefficients, and a file for each `optimizer.kind`."""
