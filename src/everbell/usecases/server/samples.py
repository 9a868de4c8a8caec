"""Stores jobs together with a made-up history, for ``everbell demo``.

The slots come from the jobs' real schedules, so the ledger adds up. The runs name the node
``sample``.
"""

import asyncio
import zlib
from collections.abc import Sequence
from itertools import groupby
from typing import NamedTuple

from everbell.domain.cluster.node import name_scope
from everbell.domain.job import Job
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.ledger.decision import Claim, Decision, UnclaimedSlot
from everbell.domain.run import Run
from everbell.domain.times import HOUR_US, US
from everbell.ports.store import Finish, OutputChunk
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import Actor, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.run_time import shifted

NODE = "sample"
OUTAGES_H = ((9.9, 9.4), (270.0, 268.3))
"""From how many hours ago until how many no node was up."""
WITH_OUTPUT = 30
"""How many of a job's latest runs have output; failed ones always do."""


class Sample(NamedTuple):
    """A job, how old it is, and how its runs went.

    ``failing_h``: from how many hours ago until how many they failed. Each failed run has ``error``
    as its error message, and has written ``errors`` to stderr.
    """

    draft: Draft
    age_h: float
    takes_s: float = 0.01
    output: str = ""
    failing_h: tuple[float, float] = (0, 0)
    error: str = "exit code 1"
    errors: str = ""


async def add(services: Services, actor: Actor, samples: Sequence[Sample]) -> None:
    """Store jobs and their runs until now. Raises as ``jobs.create``."""
    actor.require("admin")
    now_us = services.clock.now_us()
    stored = list[Job]()
    # The audit log is listed in the order in which it was written, so create the oldest job first.
    oldest_first = sorted(samples, key=lambda sample: sample.age_h, reverse=True)
    for sample in oldest_first:
        # Also go back by the seconds of the current minute, to create the job on a whole minute.
        age_us = int(sample.age_h * HOUR_US) + now_us % (60 * US)
        stored += await jobs.create(earlier(services, age_us), actor, [sample.draft])
    # There is no such node, so store its name as for a node that is gone, for its runs to show.
    await services.store.remember(name_scope(NODE), NODE, b"", now_us)
    pairs = zip(stored, oldest_first, strict=True)
    await asyncio.gather(*(_add_runs(services, job, sample, now_us) for job, sample in pairs))


def earlier(services: Services, by_us: int) -> Services:
    """Return services that date their changes in the past."""
    return shifted(services, -by_us)


def _is_within(hours: tuple[float, float], at_us: int, now_us: int) -> bool:
    start_h, end_h = hours
    return end_h <= (now_us - at_us) / HOUR_US < start_h


class _Period(NamedTuple):
    """Slots that are decided together: those of an outage, or else those of a day."""

    outage_end_h: float = 0
    day: int = 0


def _period_of(slot_us: int, now_us: int) -> _Period:
    for start_h, end_h in OUTAGES_H:
        if _is_within((start_h, end_h), slot_us, now_us):
            return _Period(outage_end_h=end_h)
    return _Period(day=slot_us // (24 * HOUR_US))


async def _add_runs(services: Services, job: Job, sample: Sample, now_us: int) -> None:
    """Decide and finish a job's slots as a node would, a day at a time."""
    store = services.store
    schedule = readable_schedule(job)
    if schedule is None or job.next_slot_us is None:
        return
    # Runs that would still be running are left to the real node.
    until_us = now_us - int(1.2 * sample.takes_s * US)
    slots = schedule.slots_us(job.next_slot_us - 1, 100_000, until_us)
    output_from_us = slots[-WITH_OUTPUT:][0] if slots else 0
    for period, group in groupby(slots, lambda slot_us: _period_of(slot_us, now_us)):
        period_slots = list(group)
        first_us = period_slots[0]
        last_us = period_slots[-1]
        if period.outage_end_h:
            at_us = now_us - int(period.outage_end_h * HOUR_US)
            claims = [Claim(last_us, at_us, "catch_up", None)]
            marks = [UnclaimedSlot(slot, "missed", "misfire") for slot in period_slots[:-1]]
        else:
            at_us = first_us
            claims = [Claim(slot, slot, "schedule", None) for slot in period_slots]
            marks = []
        # The job's next slot before and after this decision.
        cursors = (first_us, schedule.next_us(last_us))
        decision = Decision(
            job.id, job.project_id, job.version, *cursors, tuple(claims), tuple(marks)
        )
        [decided] = await store.decide(NODE, [decision], at_us)
        ends = [_ended(run, sample, now_us, output_from_us) for run in decided.runs]
        await store.append_output([chunk for _, chunks in ends for chunk in chunks])
        await store.finish([finish for finish, _ in ends], now_us)


def _ended(
    run: Run, sample: Sample, now_us: int, output_from_us: int
) -> tuple[Finish, list[OutputChunk]]:
    """Return the end of a run, and its output. The same slot always gives the same numbers."""
    chance = zlib.crc32(run.id.encode()) / 2**32
    has_failed = _is_within(sample.failing_h, run.key.slot_us, now_us)
    started_us = run.due_us + int(800 + chance * 4000)
    takes_us = int(sample.takes_s * US * (0.8 + 0.4 * chance) * (0.35 if has_failed else 1))
    output = sample.output.encode() if has_failed or run.key.slot_us >= output_from_us else b""
    errors = sample.errors.encode() if has_failed else b""
    chunks = [
        OutputChunk(run.key, 1, offset, stream, started_us + takes_us, data)
        for offset, stream, data in ((0, "out", output), (len(output), "err", errors))
        if data
    ]
    finish = Finish(
        run=run,
        state="failed" if has_failed else "succeeded",
        started_us=started_us,
        finished_us=started_us + takes_us,
        code=1 if has_failed else 0,
        error=sample.error if has_failed else "",
        output_bytes=len(output) + len(errors),
        failures="count" if has_failed else "reset",
    )
    return finish, chunks
