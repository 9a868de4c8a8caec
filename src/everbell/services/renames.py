"""Finds the stored jobs that a file renames with ``renamed_from``."""

from everbell.usecases.jobs.renames import Key, under_new_names

__all__ = ["Key", "under_new_names"]
