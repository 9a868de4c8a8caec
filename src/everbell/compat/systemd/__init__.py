"""Imports the timers of systemd, with their services."""
