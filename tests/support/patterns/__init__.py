"""Finds our regular expressions, and decides from their structure how long they can backtrack."""
