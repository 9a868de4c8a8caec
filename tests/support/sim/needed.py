"""Checks that no action starts before the runs that it needs have succeeded.

It judges by what the targets saw, and shares no code with the rule that nodes apply.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator

from everbell.domain.run import Run, RunKey
from support.sim.history import Checked, End, History, Start, Violation


def is_for_a_slot(key: RunKey) -> bool:
    """Return whether a run is planned or retries such a run; the simulation has no backfills."""
    return not key.trigger_id or (key.trigger_id[0] == "r" and key.trigger_id[-1] != "m")


def _in_place_of(row: Run, later: list[Run], *, catches_up: bool) -> Iterator[int]:
    """Yield the later slots that had passed when a row was recorded as missed, or as held."""

    def replaced_until_us(run: Run) -> int:
        is_held = (run.state, run.reason) == ("skipped", "held")
        return run.finished_us if is_held or (catches_up and run.state == "missed") else 0

    until_us = replaced_until_us(row)
    for other in later:
        if other.key.slot_us > until_us:
            return
        until_us = max(until_us, replaced_until_us(other))
        yield other.key.slot_us


def needs_come_first(history: History) -> Iterator[Violation]:
    """Before a check or an action starts, the latest slot of each needed job has succeeded.

    If that slot was missed under ``latest``, or held, one that ran in its place may have.
    The run of ``run-instead``, or its retry, counts for the slot that it replaces.
    The simulation never edits ``needs``. Deleted jobs are left out, because their slots are gone.
    """
    ids = {job.name: job.id for job in history.jobs}
    needs = {job.id: job.definition.needs.jobs for job in history.jobs if job.definition.needs}
    catches_up = {job.id for job in history.jobs if job.definition.misfire.policy == "latest"}
    jitter_us = {job.id: job.definition.jitter_s * 1_000_000 for job in history.jobs}
    planned: dict[int, list[Run]] = defaultdict(list)
    for row in sorted(history.rows, key=lambda row: row.key):
        if not row.key.trigger_id:
            planned[row.key.job_id].append(row)
    replaced = {
        (row.key.job_id, row.key.slot_us): (row.key.job_id, int(row.key.trigger_id[1:]))
        for row in history.rows
        if row.key.trigger_id.startswith("i")
    }
    succeeded: set[tuple[int, int]] = set()
    for event in history.events:
        if isinstance(event, End) and event.outcome == "succeeded":
            slot = (event.key.job_id, event.key.slot_us)
            if is_for_a_slot(event.key):
                succeeded.add(slot)
            elif slot in replaced and event.key.trigger_id[0] in "ir":
                succeeded.add(replaced[slot])
        if not isinstance(event, Start | Checked):
            continue
        job_id = event.key.job_id
        slot_us = event.key.slot_us
        if event.key.trigger_id.startswith("i"):
            slot_us = int(event.key.trigger_id[1:])
        elif not is_for_a_slot(event.key):
            continue
        for name in (needed_id for needed_id in needs.get(job_id, ()) if needed_id in ids):
            rows = planned[ids[name]]
            count = bisect_right(rows, slot_us, key=lambda row: row.key.slot_us)
            latest = rows[count - 1] if count else None
            needed_us = latest and latest.key.slot_us
            if latest is not None and latest.until_us is not None and latest.until_us <= slot_us:
                needed_us = latest.until_us
            # A run that jitter has delayed counts at the time that it was written for.
            upcoming = [row.key.slot_us for row in rows[count : count + 1]]
            delayed = [at_us for at_us in upcoming if at_us - jitter_us[ids[name]] <= slot_us]
            slots = [needed_us, *delayed]
            if delayed:
                later = rows[count + 1 :]
                slots += _in_place_of(rows[count], later, catches_up=ids[name] in catches_up)
            if latest is not None:
                slots += _in_place_of(latest, rows[count:], catches_up=ids[name] in catches_up)
                if latest.key.slot_us < slot_us and slot_us > history.end_wall_us:
                    # The clock was ahead, and its correction has deleted the missed slots.
                    slots += [row.key.slot_us for row in rows[count:]]
            if not any((ids[name], slot) in succeeded for slot in slots):
                detail = f"{event.key.id} on {event.node}: slot {needed_us} of {name}"
                yield Violation(promise="1", kind="start before its needs", detail=detail)
