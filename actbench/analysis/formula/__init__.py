"""Approximates learned activation functions by closed-form formulas with fixed constants."""
