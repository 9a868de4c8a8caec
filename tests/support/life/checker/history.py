"""History is true: each version is what was acknowledged, and targets receive it."""

from collections.abc import Iterator
from typing import Any

from support.life.checker.record import MARKER, Body, History, Job, Record, Violation

DERIVED = frozenset(
    {
        *("id", "uuid", "project", "project_id", "project_uuid", "version", "enabled", "copy_of"),
        *("created_at", "updated_at", "parked", "quarantined", "failures"),
        *("next_run", "last_run", "last_status", "last_skipped", "ping_url", "start_url"),
        *("spec", "startdate", "callback_url", "frequency"),
    }
)
"""The fields of a response that aren't part of a job's definition."""
WORK = frozenset({"action", "check", "data"})


def check(record: Record) -> Iterator[Violation]:
    for edit in record.edits:
        job = record.jobs[edit.job]
        stored = job.at(edit.at + 0.001)
        if lost := [name for name, value in edit.fields.items() if not _has(stored[name], value)]:
            detail = f"{edit.request}: {lost[0]} is {stored[lost[0]]}, not {edit.fields[lost[0]]}"
            yield job.broken(edit.at, "edit not stored", detail)
    for history in record.histories:
        yield from _check_entries(record.jobs[history.job], history)
    for job in record.jobs.values():
        yield from _check_calls(job)


def _has(stored: Any, sent: Any) -> bool:
    """Return whether a value is stored as it was sent, apart from defaults."""
    if isinstance(sent, dict) and isinstance(stored, dict):
        return all(_has(stored.get(name), value) for name, value in sent.items())
    if isinstance(sent, list) and isinstance(stored, list):
        return len(sent) == len(stored) and all(map(_has, stored, sent))
    return bool(stored == sent)


def _check_entries(job: Job, history: History) -> Iterator[Violation]:
    known = {
        version.body["version"]: version for version in job.versions if version.at <= history.at
    }
    if not history.entries or history.entries[0]["version"] != max(known):
        yield job.broken(history.at, "history incomplete", f"version {max(known)} is missing")
    for entry in history.entries:
        number = entry["version"]
        new = known.get(number)
        old = known.get(number - 1)
        if new is None:
            continue
        if new.author and entry.get("who") != new.author.name:
            detail = f"version {number} is by {new.author.name}, not {entry.get('who')!r}"
            yield job.broken(history.at, "history names the wrong author", detail)
        listed = {change["field"].partition(".")[0] for change in entry["fields"]}
        changed = changed_fields(old.body, new.body) if old else listed
        is_wrong = listed - changed or changed - listed - WORK
        if is_wrong or entry["enabled"] != new.body["enabled"]:
            detail = f"version {number} changed {sorted(changed)}, not {sorted(listed)}"
            yield job.broken(history.at, "history shows another change", detail)


def changed_fields(old: Body, new: Body) -> set[str]:
    return {name for name in new.keys() - DERIVED if old.get(name) != new[name]}


def _check_calls(job: Job) -> Iterator[Violation]:
    """Yield the attempts whose action the job didn't have between the run's start and theirs."""
    for call in job.calls:
        row = job.rows.get(call.run)
        begin = row.seen if row and call.attempt > 1 else call.at
        actions = [
            body["check" if call.is_check else "action"]
            for low, high, body in job.periods()
            if low <= call.at and begin - (3600 if body["check"] else 6) <= high
        ]
        received = set(MARKER.findall(str(call.action)))
        if not any(action and _markers(action) <= received for action in actions):
            yield job.broken(
                call.at, "target received another action", f"{call.run}: {call.action}"
            )


def _markers(action: Body) -> set[str]:
    """Return the markers that a target must receive. A run's data replaces that of a message."""
    return set(MARKER.findall(str(action | {"data": None})))
