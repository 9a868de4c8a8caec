"""Whole nodes on virtual time: after `job resolve` and its advice, a parked job's work ran once."""

import dataclasses
import re

import pytest

from everbell.domain.jobs.policies import Misfire, OnFailure
from everbell.domain.times import US
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.work import undone_work
from everbell.usecases.work.selection import Cursor, WorkSelection
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import FAILED, on_small_cluster


@pytest.mark.parametrize(
    ("misfire", "resolved_s", "is_advised", "minutes"),
    [
        (Misfire(), 80, True, [1]),
        (Misfire(), 200, False, [3]),
        (Misfire(window_s=30), 200, False, [3]),
        (Misfire(window_s=5), 200, True, [3]),
        (Misfire(policy="all"), 200, True, [1, 2, 3]),
    ],
)
@on_small_cluster()
async def test_the_work_of_a_parked_job_runs_once(small, misfire, resolved_s, is_advised, minutes):
    small.script = {("export", "work"): [(0, FAILED)]}
    job = await small.job(
        "export", schedule="* * * * *", misfire=misfire, on_failure=OnFailure(park_after=1)
    )
    await passes(resolved_s - (small.clock.now_us() - BASE_US) / US)
    small.script = {}
    small.given.clear()
    warnings = []

    await jobs.resolve(
        dataclasses.replace(small.services, warn=lambda text: warnings.append(str(text))),
        LOCAL,
        job.id,
    )
    await passes(5)
    for warning in warnings:
        include = ["scheduled", *re.findall(r"--include (\w+)", warning)]
        cursor = Cursor(small.clock.now_us())
        while cursor:
            page = await undone_work.retry(
                small.services, LOCAL, WorkSelection(), cursor, include=include
            )
            cursor = page.next
    await passes(8)

    assert bool(warnings) == is_advised
    assert sorted((work.slot_us - BASE_US) // (60 * US) for work in small.given) == minutes
