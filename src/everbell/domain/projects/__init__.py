"""Projects, and their limits."""
