"""Carries out ``everbell import machine --move``, which hands a machine's schedules to Everbell.

The crontabs and timers that jobs replace are the *originals*. No slot may run under both, so
``import_machine._move`` takes these steps in order:

1. Back up the crontabs (``keep_copies``).
2. Add the originals to the *record*, a file on this machine, as unfinished.
3. Store the jobs, with new ones disabled, and add their uuids to the record (``note_stored``).
4. Switch each original off, enable its jobs, and mark it as done in the record (``finish``).

The record is written ahead of the changes, so the next run can finish an interrupted move.
"""

import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from everbell.cli.api import Api
from everbell.cli.base import state
from everbell.cli.importing import importing
from everbell.cli.importing.moving import cron_minute, handing_over
from everbell.cli.messages import plain, say
from everbell.cli.output import count
from everbell.client.errors import NotFound
from everbell.domain.cluster.node import FINISHING_ROLE, LIVING
from everbell.domain.jobs.tags import MOVED_TAG, without_tag
from everbell.importing import delayed_slots, originals, record
from everbell.importing.delayed_slots import Stop
from everbell.importing.record import MovedJob, Original, context_of, work_of
from everbell.system import SystemClock

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson, NodeJson


POLL_S = 1.0


def server() -> str:
    """Return the URL or the directory in which this command finds jobs."""
    url = state().server_url
    return url or str(state().load(notes=False).directory)


def runner_on(host: str, nodes: Sequence[NodeJson]) -> NodeJson | None:
    """Return the node that runs the commands of a machine, or else its agent."""
    living = [
        node for node in nodes if node["state"] in LIVING and FINISHING_ROLE not in node["roles"]
    ]
    runners = [
        node for node in living if node["host"] == host and {"worker", "agent"} & set(node["roles"])
    ]
    return min(runners, key=lambda node: (is_drained(node), "agent" in node["roles"]), default=None)


def is_drained(node: NodeJson) -> bool:
    """Return whether a node starts no runs. Its state shows a drain only after a heartbeat."""
    return bool(node["drained"]) or node["state"] == "draining"


def loose_timers(api: Api) -> list[Original]:
    """Return the timers of earlier moves that aren't enabled, but could run beside their jobs.

    Such a timer is still active, or lacks the drop-in file that keeps other units from starting it.
    """
    timers = (old for old in record.load() if old.is_done and old.timer and originals.has_unit(old))
    return [
        timer
        for timer in timers
        if not originals.jobs_on(timer)
        and (not originals.is_blocked(timer) or originals.is_active(timer))
        and any(_is_enabled(api, job.uuid) for job in timer.jobs)
    ]


def _is_enabled(api: Api, uuid: str) -> bool:
    stored = stored_job(api, uuid)
    return stored is not None and stored["enabled"]


def keep_copies(contents: Mapping[Path, bytes]) -> None:
    """Keep the crontabs as they are now. The files of timers are never changed."""
    name = time.strftime("%Y-%m-%dT%H%M%SZ", time.gmtime())
    for path, data in contents.items():
        record.keep_copy(name, path, data)
    if contents:
        say(f"kept a copy of each crontab in {record.directory() / 'copies' / name}")


def note_stored(api: Api, project: str | None) -> None:
    """Add the uuids and digests of the unfinished move's jobs, all stored now, to the record."""
    stored = importing.jobs_by_name(api, project)
    delayed_slots.save_stops({})  # those of a move that was interrupted, and then undone

    def with_id(job: MovedJob) -> MovedJob:
        body = stored[job.name]
        # The digests are already set if the job was moved before and keeps a user's edits. They
        # must go on describing the original, or the next move wouldn't notice those edits.
        if job.work:
            return replace(job, uuid=body["uuid"])
        return replace(job, uuid=body["uuid"], work=work_of(body), context=context_of(body))

    record.save(
        [
            original
            if original.is_done
            else replace(original, jobs=tuple(map(with_id, original.jobs)))
            for original in record.load()
        ]
    )


def finish(api: Api) -> bool:
    """Switch off the originals whose jobs are stored, and enable those jobs.

    Returns False if some stay as they are, and must be imported again.
    """
    recorded = record.load()
    done = [original for original in recorded if original.is_done]
    unfinished = [original for original in recorded if not original.is_done]

    # A move that was interrupted before it recorded its uuids hasn't switched anything off. Its
    # originals are dropped from the record, and must be imported again.
    waiting = [original for original in unfinished if all(job.uuid for job in original.jobs)]
    stored = {job.uuid: stored_job(api, job.uuid) for original in waiting for job in original.jobs}
    is_whole = len(waiting) == len(unfinished)  # False = something wasn't moved

    # The timers that an earlier pass of the loop has dealt with, but whose service still ran.
    started = set[str]()
    stops = delayed_slots.load_stops()
    while waiting:
        for original in list(waiting):
            # If one of its jobs was deleted meanwhile, leave the original on. Otherwise, stay clear
            # of the full minute, when cron rereads its files and starts their lines.
            if original.name not in started and all(stored[job.uuid] for job in original.jobs):
                cron_minute.wait_for_quiet()
                settled_us = originals.switch_off(original)
                # After an interruption, the first stop counts: systemd has forgotten the timer.
                if settled_us is not None or original.name not in stops:
                    stop = Stop(at_us=SystemClock().now_us(), settled_us=settled_us)
                    stops[original.name] = stop
                    delayed_slots.save_stops(stops)

            # Don't enable a job while its timer's service still runs, or the two could overlap.
            if originals.is_running(original):
                if original.name not in started:
                    say(f"waiting for {plain(original.service)} to end; its job stays disabled")
                started.add(original.name)
                continue

            jobs = _enable(api, original, stored, stops.get(original.name))
            if len(jobs) != len(original.jobs):
                is_whole = False
            waiting.remove(original)
            done = _with(done, replace(original, jobs=jobs, is_done=True))
            record.save([*done, *waiting])
        time.sleep(POLL_S if waiting else 0)  # noqa: TID251  (a command that waits for a service)

    record.save(done)
    delayed_slots.save_stops({})
    return is_whole


def _enable(
    api: Api, original: Original, stored: Mapping[str, JobJson | None], stop: Stop | None
) -> tuple[MovedJob, ...]:
    """Enable the jobs whose original is off, and return them. The others are disabled.

    A job with ``keeps_state`` was moved before, and stays enabled or disabled as it is.
    """
    off = originals.jobs_off(original)
    for job in original.jobs:
        body = stored[job.uuid]
        if body is None:
            say(f"warning: `{plain(job.name)}` of {plain(original.name)} was deleted meanwhile")
        elif job.keeps_state:
            continue
        elif job in off:
            # An enabled job starts with its next slot, so it never catches up on one of cron's.
            enabled = api.call("jobs_enable", job.uuid)["data"]
            if stop is not None:
                handing_over.hand_over(api, enabled, original, job.line, stop)
        else:
            give_back(api, body)

    if off:
        say(f"moved {plain(original.name)}: {count(len(off), 'job')}")
    if len(off) < len(original.jobs):
        originals.unblock(original)
        say(f"warning: {plain(original.name)} has changed since the import; what runs there stays")
    return tuple(off)


def _with(done: Sequence[Original], new: Original) -> list[Original]:
    """Add an original to the record; its jobs replace those of an earlier move."""
    ids = {job.uuid for job in new.jobs}
    recorded = []
    for original in done:
        remaining_jobs = tuple(job for job in original.jobs if job.uuid not in ids)
        recorded.append(replace(original, jobs=remaining_jobs))
    recorded.append(new)
    return [original for original in recorded if original.jobs]


def stored_job(api: Api, uuid: str) -> JobJson | None:
    """Return a job as it is now; None if it is gone, or was never stored."""
    try:
        return api.call("jobs_get", uuid)["data"] if uuid else None
    except NotFound:
        return None


def give_back(api: Api, job: JobJson) -> None:
    """Disable a job whose original still runs, and remove the tag that marks it as moved.

    Later imports then treat it like any other job.
    """
    tags = without_tag(job["tags"], MOVED_TAG)
    api.call("jobs_change", job["uuid"], body={"enabled": False, "tags": tags})
