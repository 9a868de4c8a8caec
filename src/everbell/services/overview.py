"""What is going on: which jobs need attention, what runs, and what is held."""

from everbell.usecases.health.overview import (
    GROUPS,
    PASSED_JOBS,
    PASSED_SLOTS,
    Group,
    Passed,
    Running,
    group_sizes,
    in_group,
    passed,
    running,
    stalled,
)

__all__ = [
    "GROUPS",
    "PASSED_JOBS",
    "PASSED_SLOTS",
    "Group",
    "Passed",
    "Running",
    "group_sizes",
    "in_group",
    "passed",
    "running",
    "stalled",
]
