"""Reads the documentation, and runs its examples."""
