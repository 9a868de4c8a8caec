"""Attempts: preparing one, and judging its result."""
