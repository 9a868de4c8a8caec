"""Benchmarks of one node on SQLite."""
