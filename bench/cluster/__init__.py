"""Benchmarks of nodes on PostgreSQL."""
