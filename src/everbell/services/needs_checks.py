"""Checks the field ``needs`` against the other jobs of a project."""

from everbell.usecases.pipelines.needs_checks import (
    WARNINGS_MAX,
    Changes,
    needs_warnings,
    refuse_bad_needs,
)

__all__ = ["WARNINGS_MAX", "Changes", "needs_warnings", "refuse_bad_needs"]
