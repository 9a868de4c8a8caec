"""Finds jobs of a file that repeat the command of a job from a crontab."""

from everbell.usecases.importing.twins import NOTES_MAX, twin_notes

__all__ = ["NOTES_MAX", "twin_notes"]
