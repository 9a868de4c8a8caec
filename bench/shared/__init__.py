"""Code that the benchmarks of several subjects use."""
