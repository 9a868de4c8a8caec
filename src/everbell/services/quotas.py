"""Limits the number of jobs and alerts per project, and the job data that it stores per day."""

from everbell.usecases.projects.quotas import (
    ALERTS_MAX,
    CHEAP_COUNT,
    MIB,
    NEAR,
    PACE_BYTES,
    RECOUNT_S,
    check_bytes,
    check_count,
    count_bytes,
    count_size,
    room_for_alerts,
)

__all__ = [
    "ALERTS_MAX",
    "CHEAP_COUNT",
    "MIB",
    "NEAR",
    "PACE_BYTES",
    "RECOUNT_S",
    "check_bytes",
    "check_count",
    "count_bytes",
    "count_size",
    "room_for_alerts",
]
