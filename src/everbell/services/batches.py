"""Does the same to many jobs. Each succeeds or fails alone."""

from everbell.usecases.jobs.batches import ACTIONS, Action, Result, perform

__all__ = ["ACTIONS", "Action", "Result", "perform"]
