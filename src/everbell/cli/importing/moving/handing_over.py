"""Makes a moved job run or skip its original's last slot; ``importing.delayed_slots`` says why."""

from typing import TYPE_CHECKING

from everbell.cli.api import Api
from everbell.cli.messages import note, plain
from everbell.client.errors import Conflict, Forbidden, Invalid
from everbell.domain.errors import ConflictError
from everbell.domain.messages import Do
from everbell.domain.schedule import parse_schedule
from everbell.domain.times import DAY_US, HOUR_US, US, iso, parse_time, time_text
from everbell.importing.batches import MovePlan
from everbell.importing.delayed_slots import Stop, is_owed_by_cron
from everbell.importing.record import Original
from everbell.system import SystemClock

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson


OLDEST_US = 7 * DAY_US
"""A persistent timer can owe a slot from before a boot. Its job catches up for this long."""


def refuse_unknown_slots(plan: MovePlan) -> None:
    """Raise ConflictError if cronie may still be delaying a line, and its log doesn't tell.

    A line that is due again within an hour of its delay's end is moved anyway. Such lines can
    leave no time at all for a move.
    """
    now_us = SystemClock().now_us()
    bodies = {body["name"]: body for body in plan.bodies}
    lines = [(source, job) for source in plan.originals if source.path for job in source.jobs]
    for crontab, job in lines:
        body = bodies[job.name]
        if job.keeps_state or not (body.get("jitter") and body["schedule"]):
            continue
        delay_us = int(body["jitter"] * US)
        schedule = parse_schedule(body["schedule"], body["timezone"])
        slot_us = schedule.next_us(now_us - delay_us)
        if slot_us is None or slot_us > now_us or crontab.cron != "cronie":
            continue
        end_us = slot_us + delay_us
        following_us = schedule.next_us(slot_us)
        is_frequent = following_us is not None and following_us <= end_us + HOUR_US
        if not is_frequent and is_owed_by_cron(crontab, job.line, slot_us) is None:
            message = f"cron may still be delaying `{job.name}`, and its log doesn't tell"
            raise ConflictError(plain(message), hint=f"move after {time_text(end_us)}")


def hand_over(api: Api, job: JobJson, original: Original, line: str, stop: Stop) -> None:
    """Make a job that was just enabled run its original's last slot, unless the original has.

    ``line`` is the job's crontab line, or "" for a timer. A repeated call changes nothing.
    """
    has_delay = job["jitter"] or original.timer
    if not (has_delay and job["schedule"]) or "@every" in job["schedule"]:
        return
    schedule = parse_schedule(job["schedule"], job["timezone"])
    slot_us = schedule.previous_us(stop.at_us + 1)
    if slot_us is None or stop.at_us - slot_us > OLDEST_US:
        return
    following_us = schedule.next_us(slot_us)
    next_run_us = parse_time(job["next_run"], None) if job["next_run"] else None
    is_planned = next_run_us is not None and (following_us is None or next_run_us < following_us)
    is_in_delay = stop.at_us - slot_us <= job["jitter"] * US

    is_owed: bool | None = False
    if stop.settled_us is not None:
        is_owed = slot_us > stop.settled_us
    elif is_in_delay:
        is_owed = None if original.timer else is_owed_by_cron(original, line, slot_us)

    if is_planned and not is_owed:
        api.call("jobs_skip_next", job["uuid"], body={"reason": "its original had this slot"})
    if is_owed is None:
        _ask_to_check(job, slot_us, "it is unknown whether the original has started that slot")
    elif is_owed and not is_planned:
        # The job's own time for the slot has passed, and is at most its jitter after the slot.
        until_us = min(slot_us + int(job["jitter"] * US), parse_time(job["updated_at"], None))
        if following_us is not None:
            until_us = min(until_us, following_us - 1)
        _queue(api, job, slot_us, max(slot_us, until_us))


def _queue(api: Api, job: JobJson, slot_us: int, until_us: int) -> None:
    """Backfill the job's slot in a period. That starts nothing if the slot already has a run."""
    reason = "its original was still delaying this slot"
    body = {"from": iso(slot_us), "to": iso(until_us), "max": 1, "reason": reason}
    try:
        filled = api.call("jobs_backfill", job["uuid"], body=body)["data"]
    except (Conflict, Forbidden, Invalid) as error:
        _ask_to_check(job, slot_us, error.message)
        return
    if filled["slots"]:
        note(plain(f"`{job['name']}` runs its slot of {time_text(slot_us)} now: {reason}"))


def _ask_to_check(job: JobJson, slot_us: int, why: str) -> None:
    command = Do(f"job run {job['id']}")
    note(
        plain(
            t"`{job['name']}` doesn't run its slot of {time_text(slot_us)}: {why}; if that work"
            t" isn't done, use `{command}`"
        )
    )
