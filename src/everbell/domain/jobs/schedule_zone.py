"""The time zone in which a job's schedule is read. Pure."""

from everbell.domain.jobs.definition import Definition
from everbell.domain.schedule.parse import zone_in_prefix


def schedule_zone(definition: Definition) -> str:
    """Return the zone of a ``CRON_TZ=`` in the active schedule, or else the job's own."""
    return zone_in_prefix(definition.active_schedule or "") or definition.timezone
