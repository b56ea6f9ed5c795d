"""The tables of reports and commands."""
