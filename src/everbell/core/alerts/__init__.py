"""Alerts: which events they report, and their messages."""
