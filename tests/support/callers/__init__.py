"""Callers of the command line, the API and the dashboard, and what they send."""
