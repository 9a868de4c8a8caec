"""Limits how long one request may compute.

The caller of a computation sets the limit. Long loops check it between two steps.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

Check = Callable[[str], None]
_check: ContextVar[Check | None] = ContextVar("check", default=None)


@contextmanager
def budget(check: Check) -> Iterator[None]:
    """Call ``check`` between the steps of computations in this block; it stops them by raising."""
    token = _check.set(check)
    try:
        yield
    finally:
        _check.reset(token)


def check_budget(step: str = "") -> None:
    """Raise an error if the budget is used up. Without a budget, do nothing.

    ``step`` names the next step of the computation, for the message.
    """
    check = _check.get()
    if check is not None:
        check(step)
