"""Decides which callbacks may share one request. Pure.

The request of a batch is built from the action of its first run. If two actions differed in a field
that the key lacks, one job's call would be sent with the other's password, for example. So the key
takes every field, including any new one, except those that are listed here.
"""

from collections.abc import Hashable
from operator import attrgetter

from everbell.domain.jobs.actions import HttpAction

NOT_IN_KEY = (
    "batch",  # it is true in all of them
    "body",  # a batch can't have one
    "template",  # the values are filled in before the request is built
)
# `headers` is a dict, which can't be hashed.
_plain_values = attrgetter(
    *(name for name in HttpAction.__struct_fields__ if name not in {*NOT_IN_KEY, "headers"})
)


def batch_key(action: HttpAction) -> Hashable:
    """Return what the actions of one batch have in common."""
    headers = tuple(sorted(action.headers.items())) if action.headers else ()
    return _plain_values(action), headers
