"""Comparisons of the working tree with earlier commits."""
