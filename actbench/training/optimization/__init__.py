"""The optimiser: parameter groups, the learning rate schedule, Muon, and the handling of activation coefficients."""
