"""Finds the chains, waiting jobs and alerts that refer to a job."""

from everbell.usecases.jobs.referrers import (
    CHECKED_MAX,
    NEEDING_MAX,
    NOTES_MAX,
    broken_references,
    referrers,
    removal_notes,
    rename_note,
    with_new_name,
)

__all__ = [
    "CHECKED_MAX",
    "NEEDING_MAX",
    "NOTES_MAX",
    "broken_references",
    "referrers",
    "removal_notes",
    "rename_note",
    "with_new_name",
]
