"""Supports users who switch from the scheduled jobs of pgeu-system, a Django application.

It translates that application's mail settings, and its two fields that override a job's schedule.
``schedule`` also reads the attributes of a ``ScheduledJob``. The rest serves
``manage.py scheduled_jobs import pgeu-system``.
"""

from collections.abc import Collection, Mapping
from datetime import time, timedelta
from typing import Any

from everbell.compat.names import JobField, Setting
from everbell.domain.errors import ConfigError
from everbell.domain.jobs.tags import OUTPUT_TAG, without_tag


def _addresses(value: Any) -> Any:
    if not value:
        return []
    return [value] if isinstance(value, str) else value


SETTINGS = {
    "SCHEDULED_JOBS_EMAIL": Setting(("notifications.to",), read=_addresses),
    # This misspelling is in pgeu-system's documentation.
    "SCEDULED_JOBS_EMAIL": Setting(("notifications.to",), read=_addresses),
    "SCHEDULED_JOBS_EMAIL_SENDER": Setting(("notifications.sender",)),
}


def read_settings(settings: object) -> dict[str, Any]:
    """Return pgeu-system's Django settings under Everbell's names. Raises ConfigError."""
    values: dict[str, Any] = {}
    for name, setting in SETTINGS.items():
        if value := getattr(settings, name, None):
            if not isinstance(value, str | list | tuple):
                raise ConfigError(f"the setting {name} must be a mail address, not {value!r}")
            values |= dict.fromkeys(setting.ours, setting.read(value))
    return values


def _times(value: Any) -> str:
    if not isinstance(value, str) or not value.strip():
        raise ValueError("must be times of day, such as '02:00,14:30:15'")
    return f"times {value.strip()}"


def _interval(value: Any) -> str:
    if not isinstance(value, str) or not value.strip():
        raise ValueError("must be MM:SS or HH:MM:SS, such as '05:30'")
    return f"interval {value.strip()}"


JOB_FIELDS = {
    "override_times": JobField(
        "override",
        _times,
        {"type": "string", "description": "Times of day, such as 02:00,14:30:15."},
    ),
    "override_interval": JobField(
        "override", _interval, {"type": "string", "description": "MM:SS or HH:MM:SS."}
    ),
}


# The import reads these from pgeu-system's tables: what people have changed in each job, whether
# all jobs are on hold, and the size of the history, which isn't copied.
TABLE = "scheduler_scheduledjob"
JOBS = (
    "SELECT command, enabled, notifyonsuccess, override_times, override_interval"
    " FROM scheduler_scheduledjob ORDER BY command"
)
HELD = "SELECT id FROM scheduler_schedulerconfig WHERE hold_all_jobs"
HISTORY = "SELECT count(*) AS count FROM scheduler_jobhistory"


def changes(job: Mapping[str, Any], row: Mapping[str, Any]) -> dict[str, Any]:
    """Return the patch that gives a job the values of its row of ``JOBS``.

    ``notifyonsuccess`` becomes ``OUTPUT_TAG``, the tag with which a job mails its output.
    """
    tags = without_tag(job["tags"], OUTPUT_TAG)
    wanted = {
        "enabled": row["enabled"],
        "override": override(row),
        "tags": [*tags, OUTPUT_TAG] if row["notifyonsuccess"] else tags,
    }
    current = {"enabled": job["enabled"], "override": job["override"], "tags": list(job["tags"])}
    return {name: value for name, value in wanted.items() if value != current[name]}


def override(row: Mapping[str, Any]) -> str | None:
    """Return the schedule that people have set for a row of ``JOBS``, or None."""
    return schedule(row["override_interval"], row["override_times"])


def schedule(interval: timedelta | None, times: Collection[time] | None) -> str | None:
    """Return the schedule for an interval, or else for times of day; None if there is neither."""
    if interval:
        minutes, seconds = divmod(round(interval.total_seconds()), 60)
        return f"interval {minutes // 60:02}:{minutes % 60:02}:{seconds:02}"
    if times:
        return f"times {','.join(f'{at:%H:%M:%S}' for at in times)}"
    return None
