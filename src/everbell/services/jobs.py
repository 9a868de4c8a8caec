"""Creates, changes, enables, disables and deletes jobs."""

from everbell.usecases.jobs.jobs import change, create, delete, get, list_all, resolve, set_enabled

__all__ = ["change", "create", "delete", "get", "list_all", "resolve", "set_enabled"]
