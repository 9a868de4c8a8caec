"""Reports runs that are late, long or skipped, and stalled jobs; calls an outside monitor."""

from everbell.usecases.alerts.alerts import (
    CHECKED,
    CONFIRM_S,
    OF_SETTINGS,
    ON_TIME,
    PERIOD_S,
    SKIPPED_US,
    STOPPED_EVERY,
    Search,
    keep_alert,
    report_runs,
    report_stalls,
    starts_on_time,
    sync_configured_alert,
    unsent,
    watch,
)
from everbell.usecases.alerts.alerts import (
    ON_TIME_US as OVERDUE_US,
)

__all__ = [
    "CHECKED",
    "CONFIRM_S",
    "OF_SETTINGS",
    "ON_TIME",
    "OVERDUE_US",
    "PERIOD_S",
    "SKIPPED_US",
    "STOPPED_EVERY",
    "Search",
    "keep_alert",
    "report_runs",
    "report_stalls",
    "starts_on_time",
    "sync_configured_alert",
    "unsent",
    "watch",
]
