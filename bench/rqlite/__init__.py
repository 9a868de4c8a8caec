"""Benchmarks of three nodes without a database server."""
