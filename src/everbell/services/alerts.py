"""Reports runs that are late, long or skipped, and stalled jobs; calls an outside monitor."""

from everbell.usecases.alerts.alerts import (
    CHECKS_PER_PARKED_SCAN as STOPPED_EVERY,
)
from everbell.usecases.alerts.alerts import (
    CONFIGURED_ALERT_NAME as OF_SETTINGS,
)
from everbell.usecases.alerts.alerts import (
    PERIOD_S,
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
    RUNS_PER_QUERY as CHECKED,
)
from everbell.usecases.alerts.alerts import (
    SKIP_LOOKBACK_US as SKIPPED_US,
)
from everbell.usecases.alerts.alerts import (
    SKIP_RESET_RUNS as ON_TIME,
)
from everbell.usecases.alerts.health_alerts import CONFIRM_S
from everbell.usecases.health.late_work import ON_TIME_US as OVERDUE_US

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
