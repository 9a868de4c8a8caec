"""Copies a whole database into another one, checks the copy, and marks the old one as moved."""

from everbell.usecases.database.migration import Moved, Plan, move, plan

__all__ = ["Moved", "Plan", "move", "plan"]
