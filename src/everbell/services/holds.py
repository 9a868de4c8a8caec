"""Holds: no new runs start in a scope until the hold is released or ends."""

from everbell.usecases.holds import End, add, list_all, pausing, release

__all__ = ["End", "add", "list_all", "pausing", "release"]
