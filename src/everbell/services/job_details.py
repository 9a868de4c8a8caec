"""The fields of jobs that cost more to read, so that callers request them by name."""

from everbell.usecases.jobs.job_details import Detail, show

__all__ = ["Detail", "show"]
