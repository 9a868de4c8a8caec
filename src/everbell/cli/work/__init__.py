"""The commands for work that isn't done: ``failed`` and ``backfill``."""
