"""Reads the runs of a piece of work, for the engine and the use cases."""
