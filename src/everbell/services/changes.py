"""Reports which jobs have changed, so that pages and programs know when to read again."""

from everbell.usecases.jobs.changes import EVERY_S, IDLE_S, PAUSES, POLL_S, Changed, Changes

__all__ = ["EVERY_S", "IDLE_S", "PAUSES", "POLL_S", "Changed", "Changes"]
