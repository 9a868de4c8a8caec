"""Turns the text of a crontab into jobs that can be created. It stores nothing."""

from everbell.usecases.importing.crontabs import MAX_TEXT, Converted, convert

__all__ = ["MAX_TEXT", "Converted", "convert"]
