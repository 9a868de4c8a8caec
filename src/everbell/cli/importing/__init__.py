"""Importing: jobs from crontabs, timers and other schedulers."""
