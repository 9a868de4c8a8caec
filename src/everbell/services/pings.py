"""Receives the pings of jobs that run elsewhere."""

from everbell.usecases.urls.pings import LATEST, PINGS, find_job, receive

__all__ = ["LATEST", "PINGS", "find_job", "receive"]
