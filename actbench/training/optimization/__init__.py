"""The optimiser: its groups and schedule, Muon, and what is special about the coefficients of activations."""
