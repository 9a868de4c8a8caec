"""Applications and functions that tests run with Everbell inside."""
