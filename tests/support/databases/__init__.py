"""Gives a database a past: history, failures and missed slots."""
