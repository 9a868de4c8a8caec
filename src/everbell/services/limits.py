"""Named limits on how many runs of a project's jobs are active at the same time."""

from everbell.usecases.projects.limits import OPEN_MAX, delete, get, list_all, open_runs, put

__all__ = ["OPEN_MAX", "delete", "get", "list_all", "open_runs", "put"]
