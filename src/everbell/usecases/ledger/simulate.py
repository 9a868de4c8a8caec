"""Simulates what an outage would do to jobs, with the planner and a virtual clock."""

import re
from collections import Counter
from collections.abc import Sequence
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

from everbell.domain.errors import FieldProblem, ScheduleError, ValidationError
from everbell.domain.job import Job
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.job_rules import zone_problem
from everbell.domain.ledger.outage import Outage, OutageSimulation, SimulatedSlot
from everbell.domain.ledger.planner import PlannerOptions
from everbell.domain.messages import Text
from everbell.domain.record import Record
from everbell.domain.schedule.explain import mark_slots
from everbell.domain.times import DAY_US, US, parse_time
from everbell.ports.store import PAGE_BYTES, JobFilter, Page
from everbell.usecases.context import Actor, Services
from everbell.usecases.ledger import quiet_times

DOWN_MAX = 20
SLOTS_MAX = 200
TAKES_MAX_S = 86_400
_CLOCK = "([01]?[0-9]|2[0-4]):([0-5][0-9])"
SPAN = f"{_CLOCK}-{_CLOCK}"
"""The pattern of an outage: ``22:00-2:00``."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_LAST_US = 7_000 * 365 * DAY_US


class SimulateRequest(Record, frozen=True):
    """The outages and jobs to simulate.

    ``down`` has times such as ``22:00-02:00`` on ``day`` in ``zone``; they may end on the next day.
    ``day`` is a text that ``domain.times`` reads, such as ``tomorrow``. Without ``down``, the
    answer has the quiet windows from that day on. Each run lasts ``takes_s``; None = as usual.
    """

    down: tuple[str, ...]
    day: str = "today"
    zone: str = "UTC"
    takes_s: float | None = None
    project_id: int | None = None
    job: Job | None = None
    after: int = 0
    limit: int = 50


class SlotResult(Record, frozen=True):
    """What happens to a slot, with a note if a clock change affects it."""

    outcome: SimulatedSlot
    note: Text = ""


class JobResult(Record, frozen=True):
    """One job: number of slots by outcome, and the outcomes, of which ``more`` are left out."""

    job: Job
    counts: dict[str, int]
    outcomes: tuple[SlotResult, ...]
    more: int = 0
    note: str = ""
    takes_s: float | None = None
    """How long each run was assumed to last; None = unknown, which counts as no time."""


class Simulated(Record, frozen=True):
    """The outages and the jobs; ``after`` is set if there are more jobs."""

    outages: tuple[Outage, ...]
    zone: str
    jobs: tuple[JobResult, ...]
    after: int | None = None
    quiet: quiet_times.QuietTimes | None = None


async def simulate(services: Services, actor: Actor, request: SimulateRequest) -> Simulated:
    """Return what would happen to planned runs if no node is running. Raises ValidationError."""
    actor.require("read")
    now_us = services.clock.now_us()
    day, zone = _day_of(request, now_us)
    if not request.down:
        asked = quiet_times.QuietRequest(
            from_us=max(_instant(day, 0, 0, zone, fold=0), now_us),
            project_id=request.project_id,
            jobs=[request.job] if request.job else [],
            takes_s=request.takes_s,
        )
        quiet = await quiet_times.find(services, actor, asked)
        return Simulated(outages=(), zone=request.zone, jobs=(), quiet=quiet)

    outages = _outages_of(request, day, zone)
    engine = services.settings.engine
    limits = PlannerOptions(
        look_ahead_us=int(engine.look_ahead * US), grace_us=int(engine.misfire_grace * US)
    )
    after = None
    if request.job is not None:
        jobs = [request.job]
    else:
        ids = actor.project_ids if request.project_id is None else (request.project_id,)
        where = JobFilter(project_ids=ids, after=request.after, enabled=True)
        jobs, total = await services.store.list_jobs(
            where, Page(limit=request.limit, max_bytes=PAGE_BYTES)
        )
        after = jobs[-1].id if total > len(jobs) else None
    compute = services.offload.run
    takes_s = await quiet_times.run_durations(services, jobs, request.takes_s)
    results = [await compute(_simulate_job, job, outages, limits, takes_s[job.id]) for job in jobs]
    return Simulated(outages=tuple(outages), zone=request.zone, jobs=tuple(results), after=after)


def _day_of(request: SimulateRequest, now_us: int) -> tuple[date, ZoneInfo]:
    """Parse the day and its time zone. Raises ValidationError."""
    if zone_problem(request.zone) is not None:
        raise _invalid("/zone", f"is {request.zone[:40]!r}", "an IANA name, such as Europe/Berlin")
    zone = ZoneInfo(request.zone)
    example = "a day, such as 2027-03-28 or tomorrow"
    try:
        day_us = parse_time(request.day, now_us, zone)
    except ValueError:
        raise _invalid("/date", f"is {request.day[:40]!r}", example) from None
    if not 0 < day_us < _LAST_US:
        raise _invalid("/date", f"is {request.day}", example)
    return (_EPOCH + timedelta(microseconds=day_us)).astimezone(zone).date(), zone


def _outages_of(request: SimulateRequest, day: date, zone: ZoneInfo) -> list[Outage]:
    """Parse the times of the outages. Raises ValidationError."""
    if len(request.down) > DOWN_MAX:
        raise _invalid("/down", f"has {len(request.down)} outages", f"1 to {DOWN_MAX}")
    outages: list[Outage] = []
    for text in request.down:
        parts = re.fullmatch(SPAN, text.strip())
        if parts is None:
            raise _invalid("/down", f"is {text[:40]!r}", "a range such as 02:00-05:00")
        start_hour, start_minute, end_hour, end_minute = map(int, parts.groups())
        start = _instant(day, start_hour, start_minute, zone, fold=0)
        ends_same_day = (end_hour, end_minute) > (start_hour, start_minute)
        end_day = day if ends_same_day else day + timedelta(days=1)
        end = _instant(end_day, end_hour, end_minute, zone, fold=1)
        if end > start:
            outages.append(Outage(start, end))
    if not outages:
        raise _invalid("/down", "is skipped by a clock change on that day", "choose another time")
    return _merged(sorted(outages))


def _merged(outages: Sequence[Outage]) -> list[Outage]:
    merged: list[Outage] = []
    for outage in outages:
        if merged and outage.from_us <= merged[-1].to_us:
            merged[-1] = Outage(merged[-1].from_us, max(merged[-1].to_us, outage.to_us))
        else:
            merged.append(outage)
    return merged


def _instant(day: date, hour: int, minute: int, zone: ZoneInfo, *, fold: int) -> int:
    """Convert a local time to UTC; a time that a clock change skips keeps the earlier offset."""
    if hour == 24:
        day = day + timedelta(days=1)
        hour = 0
    local = datetime.combine(day, time(hour, minute, fold=fold), zone)
    instant = local.astimezone(UTC)
    if instant.astimezone(zone).replace(tzinfo=None) != local.replace(tzinfo=None):
        instant = local.replace(fold=0).astimezone(UTC)
    return (instant - _EPOCH) // timedelta(microseconds=1)


def _invalid(pointer: str, message: str, hint: str) -> ValidationError:
    return ValidationError.of(FieldProblem(pointer, message, hint=hint))


def _simulate_job(
    job: Job, outages: Sequence[Outage], limits: PlannerOptions, takes_s: float | None
) -> JobResult:
    if job.definition.on_each:
        note = f"runs on each machine; its copies have the slots, as in `{job.name:.80}@web1`"
        return JobResult(job=job, counts={}, outcomes=(), note=note)
    try:
        schedule = compile_schedule(job.definition, job.uuid, job.created_us)
    except ScheduleError as error:
        return JobResult(job=job, counts={}, outcomes=(), note=f"invalid schedule: {error.message}")
    if schedule is None:
        return JobResult(job=job, counts={}, outcomes=(), note="has no schedule")
    simulation = OutageSimulation(job.definition, schedule, limits, int((takes_s or 0) * US))
    outcomes = simulation.run(outages)
    counts: Counter[str] = Counter()
    for outcome in outcomes:
        counts[outcome.what] += outcome.count
    slots = sorted({outcome.slot_us for outcome in outcomes[:SLOTS_MAX]})
    notes = {slot.at_us: slot.note for slot in mark_slots(schedule, slots)}
    note = "" if simulation.complete else "too many slots; the rest is not simulated"
    if not job.enabled:
        note = "is disabled"
    elif job.parked or job.quarantined:
        note = "is parked or quarantined"
    elif job.definition.needs is not None and not note:
        note = "ignores that it waits for other jobs"
    return JobResult(
        job=job,
        counts=dict(sorted(counts.items())),
        outcomes=tuple(
            SlotResult(outcome=outcome, note=notes[outcome.slot_us])
            for outcome in outcomes[:SLOTS_MAX]
        ),
        more=max(len(outcomes) - SLOTS_MAX, 0),
        note=note,
        takes_s=takes_s,
    )
