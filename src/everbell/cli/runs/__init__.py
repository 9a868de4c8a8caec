"""Runs: requesting, stopping and reading them."""
