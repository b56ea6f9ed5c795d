"""From the functions that runs have learned to formulas with constants."""
