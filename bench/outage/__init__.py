"""Benchmarks of callbacks to services that are down, slow or overloaded."""
