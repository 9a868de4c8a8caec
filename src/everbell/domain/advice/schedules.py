"""The notes about a schedule that is new or has changed: it may not be what was meant. Pure.

Some of these mistakes only reach us in imported and declared jobs. What a person types is stored as
it is meant (``typed_schedule``), or refused (``unclear_texts``).

*Bounds* are the ``starting`` and ``until`` in a schedule's text, as in
``every 30 hours starting 2027-03-01``. They are separate from the job's fields ``start_us`` and
``end_us`` (``--start-at``, ``--end-at``).

Several functions clear two fields before they compile a schedule. Without ``run_on``, a job that
runs on each machine has the slots of its copies, instead of none. Without ``pins``, we see the
schedule as written, and not the single runs that earlier edits kept at their old times.
"""

from datetime import datetime
from functools import lru_cache
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from everbell.domain.errors import ScheduleError
from everbell.domain.hint_codes import not_on_pages, restated
from everbell.domain.job import Job
from everbell.domain.jobs.actions import ExternalAction
from everbell.domain.jobs.carry_over import kept_first_day
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.jobs.edits import counts_from_creation
from everbell.domain.jobs.own_start import is_from_run_time
from everbell.domain.jobs.policies import Misfire
from everbell.domain.jobs.typed_schedule import bare_schedule
from everbell.domain.messages import Message, Option, Text, Written
from everbell.domain.schedule import Schedule, parse_schedule
from everbell.domain.schedule.base import MAX_US, aware, to_us
from everbell.domain.schedule.intervals import EverySchedule
from everbell.domain.schedule.joined import wall_parts
from everbell.domain.schedule.own_bounds import split_bounds
from everbell.domain.schedule.phrases import counts_from_start
from everbell.domain.schedule.words import clock_words
from everbell.domain.schedule.working_days import DAYS_MAX
from everbell.domain.schedule.zones import MISTAKEN_ZONES
from everbell.domain.times import DAY_US, US, iso, local_text
from everbell.domain.work.each_slot import can_choose_latest


def schedule_notes(old: Definition | None, new: Definition) -> list[Text]:
    """Return the notes about what differs from ``old``; None = the job is new.

    Notes about clock changes are left to ``schedule explain``: each nightly job would get them.
    """
    text = new.override or split_bounds(new.schedule).times
    if not text:
        return []
    notes: list[Text] = []
    if old is not None and _is_change_overridden(old, new):
        note = (
            f"job `{new.name:.80}` still follows its override `{text:.80}`; the change of its"
            " schedule takes effect when you remove the override"
        )
        notes.append(Message(note, not_on_pages(" (--no-override)")))
    has_new_text = old is None or text != (old.override or split_bounds(old.schedule).times)
    # The import of a crontab has the same notes, with the numbers of their lines.
    is_imported = old is None and new.owner.startswith("crontab:")
    # Forms such as `@at` have no traps, and thousands of reminders each have their own text.
    if has_new_text and not text.startswith("@") and not is_imported:
        subject = f"job `{new.name:.80}` has the schedule `{text:.80}`"
        # Which months are short depends on the start of a schedule that counts them.
        warnings = (
            _warnings(bare_schedule(new)) if counts_from_start(text) else _text_warnings(text)
        )
        notes += [Message(t"{subject}: {warning}") for warning in warnings]
    if not is_from_run_time(new):  # a program may set thousands, each with its own start
        notes += _changed_starting_notes(old, new)
    zone = _fixed_zone(new)
    if zone and (old is None or zone != _fixed_zone(old)):
        place, _ = MISTAKEN_ZONES[zone]
        notes.append(
            f"job `{new.name:.80}` has the time zone {zone}, which has no summer time; to follow"
            f" the local clock all year, replace {zone} with `{place}`"
        )
    return notes


def _changed_starting_notes(old: Definition | None, new: Definition) -> list[str]:
    """Return a note if an edit moves an interval's runs, by a new zone or by dropping ``starting``.

    An interval with an anchor keeps its runs through both edits.
    """
    before = None if old is None else _first_run_of_interval(old)
    if (
        old is None
        or before is None
        or new.override
        or not isinstance(bare_schedule(new), EverySchedule)
    ):
        return []
    bounds = split_bounds(new.schedule)
    kept = bounds._replace(starting=before.isoformat()).text
    if not bounds.starting and (new.anchor_us, new.start_us) == (old.anchor_us, old.start_us):
        problem = "no longer counts from its `starting`"
    elif bounds.starting == split_bounds(old.schedule).starting:
        after = _first_run_of_interval(new)
        if after is None or to_us(after) == to_us(before):
            return []
        problem = "reads its `starting` in the new time zone, which moves its runs"
    else:
        return []
    return [f"job `{new.name:.80}` {problem}; to count as before, use the schedule `{kept}`"]


def _first_run_of_interval(job: Definition) -> datetime | None:
    """Return the local time of the ``starting`` of an interval; None = the job has no such text."""
    bounds = split_bounds(job.schedule)
    core = bare_schedule(job) if bounds.starting and not job.override else None
    if not isinstance(core, EverySchedule):
        return None
    zone = ZoneInfo(core.tz)
    return aware(bounds.start_us(zone), zone)


def _is_change_overridden(old: Definition, new: Definition) -> bool:
    """Return whether a schedule's times change while an earlier override still replaces them."""
    if not new.override or new.override != old.override:
        return False
    return split_bounds(old.schedule).times != split_bounds(new.schedule).times


def start_notes(old: Definition | None, new: Definition, now_us: int) -> list[Text]:
    """Return a note if an interval job won't run at its start time, unless ``old`` was the same.

    ``--every 24h`` with a start on Monday at 09:00 first runs on Tuesday. Intervals count from the
    job's *anchor*, which is its start by default, and the anchor itself isn't a slot.
    """
    anchor_us = _missing_anchor_us(new, now_us)
    if anchor_us is None or (old is not None and anchor_us == _missing_anchor_us(old, now_us)):
        return []
    anchor = Option(f"--anchor-at {iso(anchor_us)}")
    advice: Written = t"count intervals from an earlier anchor: `{anchor}`"
    if phrase := _as_days_at_a_time(new):
        advice = f"and at the same local time all year, use the schedule `{phrase}`"
    problem = f"job `{new.name:.80}` first runs one interval after its start"
    return [Message(t"{problem}; for a run at the start, {advice}")]


def _as_days_at_a_time(job: Definition) -> str:
    """Return an interval of whole days as a phrase with the time of its start; "" = it has none."""
    core = bare_schedule(job)
    if not isinstance(core, EverySchedule) or job.start_us is None or job.start_us >= MAX_US:
        return ""
    days, rest_us = divmod(core.interval_us, DAY_US)
    start = aware(job.start_us, ZoneInfo(core.tz))
    # A phrase has whole seconds, and it would lose a zone that only the interval's text names.
    if rest_us or days > DAYS_MAX or start.microsecond or core.tz != job.timezone:
        return ""
    clock = clock_words(start.hour * 3600 + start.minute * 60 + start.second)
    return f"every day at {clock}" if days == 1 else f"every {days} days at {clock}"


def moved_start_notes(old: Job, new: Job, now_us: int) -> list[str]:
    """Return a warning if a changed start moves the next run.

    With ``start=datetime.now()``, each deployment does that, and the job may never run.
    """
    after = new.definition
    # Compare with the new definition under the old start, rather than with the old definition: the
    # same edit may change the time or the zone, which moves the run with either start.
    with_old_start = _with_old_start(old.definition, after)
    if with_old_start is None:
        return []
    # As a stored edit would, keep counting days from the start's date in the old time zone.
    with_old_start = replace(with_old_start, first_day=kept_first_day(old, with_old_start))
    planned = _next_run_text(with_old_start, new, now_us)
    moved = _next_run_text(after, new, now_us)
    if not planned or moved == planned:
        return []
    effect = f"moves its next run from {planned} to {moved}" if moved else "leaves it no next run"
    advice = "its days count from the start, so keep that a constant date"
    if with_old_start.schedule != after.schedule:
        advice = "unless you mean that, give `starting` a stored date instead of the current time"
    elif split_bounds(after.schedule).starting:
        advice = "its days still count from `starting`; to shift them, change that in its schedule"
    return [f"job `{new.name:.80}` has a changed start, which {effect}; {advice}"]


def _with_old_start(old: Definition, new: Definition) -> Definition | None:
    """Return ``new`` with the start of ``old``; None = no relevant start has changed.

    A changed ``starting`` in the text is always relevant. The field ``start_us`` only is for a
    schedule that counts days or weeks from it, such as ``every 3 days at 09:00``.
    """
    old_start = split_bounds(old.schedule).starting
    bounds = split_bounds(new.schedule)
    if old_start and bounds.starting and old_start != bounds.starting:
        return replace(new, schedule=bounds._replace(starting=old_start).text)
    texts = (job.override or job.schedule or "" for job in (old, new))
    if old.start_us != new.start_us and all(map(counts_from_start, texts)):
        return replace(new, start_us=old.start_us)
    return None


def _next_run_text(definition: Definition, job: Job, now_us: int) -> str:
    """Return the next slot that a definition gives a job or its copies; "" = there is none."""
    plain = replace(definition, run_on="", pins=())
    schedule = readable_schedule(replace(job, definition=plain))
    if schedule is None:
        return ""
    next_us = schedule.next_us(now_us)
    return "" if next_us is None else local_text(next_us, ZoneInfo(schedule.tz))


def _missing_anchor_us(job: Definition, now_us: int) -> int | None:
    """Return the anchor that gives an interval a run at its future start; None = none is needed."""
    if job.anchor_us is not None or job.start_us is None or job.start_us <= now_us:
        return None
    if split_bounds(job.schedule).starting:
        return None
    core = bare_schedule(job)
    # An anchor can't be before 1970.
    if not isinstance(core, EverySchedule) or core.interval_us > job.start_us:
        return None
    return job.start_us - core.interval_us


def _fixed_zone(job: Definition) -> str:
    """Return the zone of ``MISTAKEN_ZONES`` on which a job's times depend; "" = none."""
    # The schedule's text can name a zone too. Most jobs have neither, and needn't be parsed.
    texts = f"{job.timezone} {job.override or job.schedule}"
    core = bare_schedule(job) if any(zone in texts for zone in MISTAKEN_ZONES) else None
    if core is None or isinstance(core, EverySchedule):
        return ""
    return core.tz if core.tz in MISTAKEN_ZONES else ""


@lru_cache(maxsize=2048)  # enough for a job at each minute of the day
def _text_warnings(text: str) -> tuple[Text, ...]:
    try:
        core, _ = parse_schedule(text, hash_key="-", start_us=0).core()
    except ScheduleError:
        return ()  # saving the job reports it
    return _warnings(core)


def _warnings(core: Schedule | None) -> tuple[Text, ...]:
    parts = () if core is None else wall_parts(core)
    return tuple(dict.fromkeys(text for part in parts for text in part.text_warnings()))


def unaligned_ping_notes(old: Definition | None, new: Definition) -> list[str]:
    """Return a note if a new external job expects its pings at times that nothing has chosen."""
    action = new.action
    if old is not None or not isinstance(action, ExternalAction) or not counts_from_creation(new):
        return []
    core = bare_schedule(new)
    if isinstance(core, EverySchedule) and core.interval_us <= action.grace_s * US:
        return []  # `grace` lasts until the next slot, so a ping may come at any time
    note = (
        f"job `{new.name:.80}` expects pings at fixed times that count from now, not from its last"
        " ping; give it the cron schedule of the watched job, or a start at one of its runs"
    )
    return [note]


def misfire_notes(old: Definition | None, new: Definition) -> list[Text]:
    """Return a note if a change gives a job a window that its policy ignores."""
    if old is None:
        return []
    has_new_window = new.misfire.window_s not in {old.misfire.window_s, Misfire().window_s}
    if new.misfire.policy != "skip" or not has_new_window:
        return []
    remedy = restated("set `--misfire latest`", "let it run the latest under “Missed runs”")
    if can_choose_latest(new):  # that would stop its slots from counting
        remedy = restated("set `--misfire all`", "let it run all under “Missed runs”")
    note = Message(
        t"job `{new.name:.80}` skips missed runs, so its misfire window has no effect; to catch up"
        t" within the window, {remedy}"
    )
    return [note]
