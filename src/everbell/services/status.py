"""The status of the whole server: nodes, holds, active runs, and jobs that need attention."""

from everbell.usecases.health.status import (
    EXPLAINED,
    JOBS,
    RUNS,
    SEARCHED,
    overdue,
    status,
)
from everbell.usecases.health.status import (
    UNSTARTED_US as OVERDUE_US,
)

__all__ = ["EXPLAINED", "JOBS", "OVERDUE_US", "RUNS", "SEARCHED", "overdue", "status"]
