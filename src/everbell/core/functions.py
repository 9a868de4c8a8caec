"""The module that pickles of Everbell 1.1 name for these public classes and functions."""

from everbell.core.attempts.functions import Context, Failure, Skip, context, stopping

__all__ = ["Context", "Failure", "Skip", "context", "stopping"]
