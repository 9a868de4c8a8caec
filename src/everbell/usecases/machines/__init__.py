"""Machines: which of them run a job, their boots and their containers."""
