"""The warnings and refusals about runs that an edit of a job keeps, moves or drops. Pure.

``domain.jobs.carry_over`` decides what happens to them, and explains *pin* and *occurrence*.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from shlex import quote
from zoneinfo import ZoneInfo

from everbell.domain.errors import ConflictError
from everbell.domain.hint_codes import HintCode, coded_hint, with_hint
from everbell.domain.job import Job
from everbell.domain.jobs.definition import Pin
from everbell.domain.jobs.edited_job import Moment, Times, readable_schedule, with_fields
from everbell.domain.jobs.edits import reschedules
from everbell.domain.messages import Do, Message, Text
from everbell.domain.projects.hints import project_flag
from everbell.domain.schedule import Schedule
from everbell.domain.times import US, local_text, time_text

_NOTES_MAX = 3


def _the(job: Job) -> str:
    return f"job `{job.name:.80}`"


def limited_notes(job: Job, notes: Iterable[Text]) -> list[Text]:
    """Return the first few notes, and one that counts the rest."""
    listed = list(notes)
    if (more := len(listed) - _NOTES_MAX) > 1:
        listed[_NOTES_MAX:] = [f"the same goes for {more} more runs of {_the(job)}"]
    return listed


def pin_notes(
    job: Job, calendar: Schedule, pins: Sequence[Pin], moment: Moment, project: str
) -> Iterator[Text]:
    """Yield a warning for each of these pins of ``job`` that changes which runs are to come."""
    zone = ZoneInfo(calendar.tz)
    name = quote(job.name) + project_flag(project)
    now_us = moment.now_us
    for pin in pins:
        if pin.at_us is None or pin.calendar_us is None:
            continue
        stays = local_text(pin.at_us, zone)
        other = local_text(pin.calendar_us, zone)
        if pin.at_us == pin.calendar_us + US:
            continue  # `_decide` has only moved it by a second, to keep two runs apart
        if moment.is_decided(pin.at_us):
            # Only warn if the user would expect a run at the calendar's time, and gets none.
            if pin.calendar_us <= now_us or pin.is_shared:
                continue
            statement = (
                f"{_the(job)} doesn't run on {other}: that run was already decided on {stays}"
                f"{_next_run(job, moment, zone)}"
            )
            advice: Text = Message(t"for another run: `{Do(f'job run {name}')}`")
            yield with_hint(statement, coded_hint(HintCode.RUN_LATER, advice, job.id))
        elif moment.is_open(pin.at_us):  # otherwise it passed while the job was disabled
            cause = f"{other} has passed" if pin.calendar_us <= now_us else "it is due"
            advice = _advice_for_kept_run(job, name, pin.at_us) if pin.at_us > now_us else ""
            yield Message(t"the run of {_the(job)} stays on {stays}, because {cause}{advice}")


def _next_run(job: Job, moment: Moment, zone: ZoneInfo) -> str:
    """Return a clause about the next run that isn't skipped; "" = there is none."""
    schedule = readable_schedule(job)
    at_us: int | None = moment.now_us
    while schedule is not None and at_us is not None:
        at_us = schedule.next_us(at_us)
        if at_us is not None and at_us not in moment.past.rows:
            return f", so the next is on {local_text(at_us, zone)}"
    return ""


def _advice_for_kept_run(job: Job, name: str, slot_us: int) -> Text:
    slot = f"{name} --slot {time_text(slot_us)}"
    advice = Message(
        t"; to run it now: `{Do(f'job run-instead {slot}')}`; to leave it out:"
        t" `{Do(f'job skip-next {slot}')}`"
    )
    return coded_hint(HintCode.SKIP_RUN, advice, job.id)


def overtaken_note(job: Job, calendar: Schedule, pin: Pin) -> str:
    """Return the note about a run whose time has passed during a trial or a typo."""
    passed = local_text(pin.calendar_us or 0, ZoneInfo(calendar.tz))
    return f"{_the(job)} runs now, because {passed} passed while it had another schedule"


def forgotten_pin(
    old: Job, new: Job, skipped: Collection[int], now_us: int, times: Times
) -> ConflictError | None:
    """Return the refusal of an edit that drops a pin, and so repeats or loses its run.

    ``times`` has the occurrences that the new version has taken over.
    """
    # ``keep_run`` decides about the pin of a one-time job.
    if old.definition.is_one_time or not old.definition.pins or _keeps_slots(old, new):
        return None
    after = readable_schedule(with_fields(new, run_on=""))
    if after is None:
        return None
    zone = ZoneInfo(after.tz)
    for pin in old.definition.pins:
        if not pin.names_occurrence or pin.at_us is None or times.get(pin.name) is not None:
            continue
        stayed = local_text(pin.at_us, zone)
        other_us = pin.calendar_us or 0
        if _is_coming(after, other_us, now_us) and pin.at_us <= now_us and not pin.is_shared:
            # The pinned run is over, and without the pin, its calendar slot is still to come.
            other = local_text(other_us, zone)
            return ConflictError(
                f"{_the(new)} would repeat the run of {stayed} on {other}",
                hint="make this change after that time",
            )
        is_wanted = old.enabled and new.enabled and pin.at_us not in skipped
        # The calendar slot has passed, and only the pin gave the run a time in the future.
        needs_pin = other_us <= now_us < pin.at_us and not _is_coming(after, pin.at_us, now_us)
        if is_wanted and needs_pin:
            return ConflictError(
                f"{_the(new)} would lose the run that had stayed on {stayed}",
                hint=Message(
                    "make this change after that time",
                    _advice_for_kept_run(old, str(old.id), pin.at_us),
                ),
            )
    return None


def forgotten_notes(
    old: Job, new: Job, skipped: Collection[int], now_us: int, *, project: str
) -> list[Text]:
    """Return a warning for each skipped slot that an edit makes ineffective.

    For example, a user has skipped tomorrow's 09:00 run, and then moves the job to 10:00.
    """
    if not skipped or _keeps_slots(old, new):
        return []
    before = readable_schedule(old)
    after = readable_schedule(with_fields(new, run_on=""))
    if before is None or after is None:
        return []
    zone = ZoneInfo(after.tz)
    name = quote(new.name) + project_flag(project)
    skip = coded_hint(HintCode.SKIP_RUN, t"see `{Do(f'job skip-next {name}')}`", new.id)
    notes = [
        with_hint(
            f"the run of {local_text(at_us, zone)} was skipped or moved, which doesn't apply to"
            f" the new runs of {_the(new)}",
            skip,
        )
        for at_us in sorted(skipped)
        if _is_coming(before, at_us, now_us)
        if not (_keeps_rows(old, new) and _is_coming(after, at_us, now_us))
    ]
    return limited_notes(new, notes)


def _keeps_rows(old: Job, new: Job) -> bool:
    """A job and its copies for each machine share neither pins nor rows."""
    return old.id == new.id and not new.definition.on_each


def _keeps_slots(old: Job, new: Job) -> bool:
    return _keeps_rows(old, new) and not reschedules(old.definition, new.definition)


def _is_coming(schedule: Schedule, at_us: int, now_us: int) -> bool:
    return at_us > now_us and schedule.next_us(at_us - 1) == at_us


def other_day_notes(
    job: Job, calendar: Schedule, was: Times, wanted: Times, now_us: int
) -> list[str]:
    """Return a warning if the next run is a new occurrence, such as the 26th after the 24th."""
    coming = min(((at, name) for name, at in wanted.items() if at and at > now_us), default=None)
    last_us = max((at for at in was.values() if at and job.created_us < at <= now_us), default=0)
    if coming is None or not last_us:
        return []
    coming_us, coming_name = coming
    if coming_name in was:
        return []
    zone = ZoneInfo(calendar.tz)
    last = local_text(last_us, zone)
    following = local_text(coming_us, zone)
    return [f"{_the(job)} gets other days or times: after {last}, its next run is {following}"]


def dropped_notes(
    job: Job, old_schedule: Schedule | None, gone: Sequence[int], moved: Mapping[int, int]
) -> list[str]:
    """Return a warning if some of the due slots in ``gone`` get no new time."""
    dropped = [at_us for at_us in gone if at_us not in moved]
    if not dropped:
        return []
    last = local_text(dropped[-1], ZoneInfo("UTC" if old_schedule is None else old_schedule.tz))
    runs = f"{len(dropped):,} runs that were due by {last}"
    if len(dropped) == 1:
        runs = f"the run that was due at {last}"
    return [f"{_the(job)} skips {runs}, because its schedule has changed"]


def moved_notes(
    job: Job, calendar: Schedule | None, gone: Sequence[int], moved: Mapping[int, int]
) -> list[Text]:
    """Return a warning for each of the due slots in ``gone`` that gets a new time."""
    if calendar is None:
        return []
    times = (local_text(moved[at_us], ZoneInfo(calendar.tz)) for at_us in gone if at_us in moved)
    return limited_notes(job, (f"the due run of {_the(job)} moves to {time}" for time in times))
