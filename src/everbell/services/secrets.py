"""Secrets of projects: stored encrypted, used by jobs, never shown again."""

from everbell.usecases.secrets import delete, get, list_all, put, rotate, users

__all__ = ["delete", "get", "list_all", "put", "rotate", "users"]
