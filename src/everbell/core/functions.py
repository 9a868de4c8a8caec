"""Keeps an old import path working. New code imports from ``core.attempts.functions``.

These public classes and functions were defined here in Everbell 1.1. A pickle stores the module of
a class, so the pickles that applications made with that release still name this one.
"""

from everbell.core.attempts.functions import Context, Failure, Skip, context, stopping

__all__ = ["Context", "Failure", "Skip", "context", "stopping"]
