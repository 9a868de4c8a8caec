"""Checks chains of jobs: they must not form a cycle, and followers should exist."""

from everbell.usecases.pipelines.chains import (
    LOOKUPS_MAX,
    find_cycle,
    missing_followers,
    refuse_cycles,
    require_followers,
)

__all__ = ["LOOKUPS_MAX", "find_cycle", "missing_followers", "refuse_cycles", "require_followers"]
