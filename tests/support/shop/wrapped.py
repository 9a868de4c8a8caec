"""Callables that their own names don't give. Only tests import this module."""

import functools

from everbell.django import scheduled


def dry(function):
    @functools.wraps(function)
    def wrapper():
        return function(dry_run=True)

    return wrapper


def clean(dry_run=False):
    return f"dry_run={dry_run}"


async def clean_async(dry_run=False):
    return f"dry_run={dry_run}"


safe = dry(clean)
scheduled(name="wrapped", mode="subprocess")(dry(clean))
scheduled(name="wrapped async")(dry(clean_async))
scheduled(name="partial")(functools.partial(clean, True))
scheduled(name="partial outside", mode="subprocess")(functools.partial(clean, True))


def locked(function):
    return lambda: f"locked {function()}"


@locked
@scheduled(mode="subprocess")
def guarded():
    return "work"


@scheduled(name="rehearsal", mode="subprocess")
@dry
@scheduled(name="real", mode="subprocess")
def stacked(dry_run=False):
    return f"dry_run={dry_run}"
