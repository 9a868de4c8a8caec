"""Counts work instead of timing it: CPU, steps, rows and round trips."""
