"""The part of an upgrade from the first release that SQL can't do, because it needs a node."""

from everbell.usecases.database.upgrade import convert_first_jobs

__all__ = ["convert_first_jobs"]
