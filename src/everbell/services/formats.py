"""Refuses to store what an older node of the cluster can't read."""

from everbell.usecases.cluster.formats import refuse_new_parts, require_format

__all__ = ["refuse_new_parts", "require_format"]
