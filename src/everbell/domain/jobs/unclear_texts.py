"""Refuses a new schedule or time zone that has two meanings, and spells out both. Pure.

What a job already has is never refused. ``typed_schedule`` handles new texts with one meaning.
"""

from zoneinfo import ZoneInfo

from msgspec.structs import replace

from everbell.domain.errors import FieldProblem, ScheduleError
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.job_rules import at_field, read_schedule
from everbell.domain.jobs.typed_schedule import bare_schedule, with_last_day
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.base import aware
from everbell.domain.schedule.intervals import EverySchedule
from everbell.domain.schedule.joined import wall_parts
from everbell.domain.schedule.parse import zone_in_prefix
from everbell.domain.schedule.traps import trap_error
from everbell.domain.schedule.words import ordinal
from everbell.domain.schedule.working_days import EveryMonths
from everbell.domain.schedule.zones import MISTAKEN_ZONES


def unclear_text(
    new: Definition, stored: Definition | None, now_us: int, default_zone: str
) -> ScheduleError | FieldProblem | None:
    """Return the problem of a valid job's new texts; None = each has one meaning.

    ``default_zone`` is the server's, which the job's author hasn't chosen.
    """
    stored_texts = () if stored is None else (stored.schedule, stored.override)
    known_zones = {default_zone}
    if stored is not None:
        known_zones |= {stored.timezone, *(zone_in_prefix(text or "") for text in stored_texts)}

    for field, text in (("schedule", new.schedule), ("override", new.override)):
        is_new = text not in stored_texts
        # Thousands of reminders each have their own `@at`, which only a zone can make unclear.
        can_have_trap = is_new and not (text or "@").startswith("@")
        zone = zone_in_prefix(text or "") or new.timezone
        has_mistaken_zone = zone in MISTAKEN_ZONES and zone not in known_zones
        if not text or not (can_have_trap or has_mistaken_zone):
            continue
        job = replace(new, run_on="", override=None if field == "schedule" else text)
        core = bare_schedule(job)
        if core is None:
            continue
        if has_mistaken_zone and not isinstance(core, EverySchedule):
            return _zone_problem(text, zone, f"/{field}")
        if can_have_trap:
            error = _cron_error(job, field, core, now_us) or _short_month_error(text, core)
            if error is not None:
                return at_field(error, f"/{field}")
    return None


def _zone_problem(text: str, zone: str, pointer: str) -> FieldProblem:
    local, fixed = MISTAKEN_ZONES[zone]
    if zone_in_prefix(text):
        local, fixed = (text.strip().replace(zone, name, 1) for name in (local, fixed))
    else:
        pointer = "/timezone"
    message = f"the time zone {zone} has no summer time"
    hint = f"write `{local}` to follow the local clock, or `{fixed}` to stay on {zone} all year"
    return FieldProblem(pointer, message, hint=hint, code="invalid_timezone")


def _cron_error(job: Definition, field: str, core: Schedule, now_us: int) -> ScheduleError | None:
    def is_valid(text: str) -> bool:
        _, problem = read_schedule(replace(job, **{field: text}), "-", now_us)
        return problem is None

    today = aware(now_us, ZoneInfo(core.tz)).date()
    return trap_error(getattr(job, field), today.isoformat(), is_valid)


def _short_month_error(text: str, core: Schedule) -> ScheduleError | None:
    """Refuse ``every 6 months on the 31st`` if one of its months has no such day."""
    for part in wall_parts(core):
        day = part.days.missing_day() if isinstance(part.days, EveryMonths) else None
        if day is not None:
            message = f"not all of these months have a {ordinal(day)}, so some would have no run"
            meant = with_last_day(text)
            hint = f"write `{meant}`" if meant != text else f"write `{ordinal(day)} or last day`"
            return ScheduleError(
                message, text=text, position=max(0, text.find(str(day))), hint=hint
            )
    return None
