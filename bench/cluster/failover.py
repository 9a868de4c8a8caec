"""How long jobs wait when one of three nodes on PostgreSQL is killed.

Nodes append each start to one file. A kill affects a job if the killed node started its last run.
The job's wait is the time from the kill, or from its next slot if that is later, to its next start.
"""

import asyncio
import random
import time
from pathlib import Path
from typing import Any, NamedTuple

from bench.cluster.harness import (
    Node,
    Start,
    alike,
    doubled,
    every,
    fill,
    function,
    nodes,
    now_us,
    read_log,
    rows,
)
from bench.shared.figures import percentile
from everbell.domain.times import US
from support.servers.postgres_server import PostgresServer

JOBS = 90
"""Jobs that are due each second, evenly spread; the killed node has a third of them."""
GIVE_UP_S = 12
_ACCOUNTED = (
    "SELECT job_id, sum(slots)::bigint FROM ledger WHERE slot_us >= $1 AND slot_us < $2"
    " GROUP BY job_id"
)
_STATES = (
    "SELECT state, sum(slots)::bigint FROM ledger WHERE slot_us >= $1 AND slot_us < $2"
    " GROUP BY state"
)


class Wait(NamedTuple):
    """The time until a job's first start after a kill."""

    since_kill_s: float
    since_due_s: float


def _last_by(starts: list[Start], pid: int, at_us: int) -> set[str]:
    """Return the jobs whose last start before an instant was by this process."""
    last = {one.job: one.pid for one in starts if one.at_us <= at_us}
    return {job for job, owner in last.items() if owner == pid}


def _waits(starts: list[Start], jobs: set[str], killed_us: int) -> dict[str, Wait]:
    """Return for each job's next start the seconds since the kill, and since it was possible."""
    found: dict[str, Wait] = {}
    for one in starts:
        if one.at_us > killed_us and one.job in jobs and one.job not in found:
            since_due = one.at_us - max(killed_us, one.slot_us)
            found[one.job] = Wait((one.at_us - killed_us) / US, since_due / US)
    return found


def _trial(log: Path, victim: Node) -> dict[str, Wait]:
    """Kill a node, and wait until each of its jobs has started again elsewhere."""
    at_us = now_us()
    victim.kill()
    jobs = _last_by(read_log(log), victim.pid, at_us)
    waits: dict[str, Wait] = {}
    end = time.monotonic() + GIVE_UP_S
    while len(waits) < len(jobs) and time.monotonic() < end:
        time.sleep(0.25)
        waits = _waits(read_log(log), jobs, at_us)
    never = Wait(GIVE_UP_S, GIVE_UP_S)
    return {job: waits.get(job, never) for job in jobs}


def failover(server: PostgresServer, trials: int) -> dict[str, Any]:
    """Kill nodes in turn; return how long their jobs waited, and the states of the runs."""
    url = server.url(server.new_database())
    log = server.directory / "failover"
    action = function("logged")
    jobs = [every(f"job {number}", 1, number * US // JOBS, action) for number in range(JOBS)]
    asyncio.run(fill(url, jobs))
    chance = random.Random(7)
    found_waits: list[dict[str, Wait]] = []
    with nodes(url, alike(3, "--log", str(log))) as found:
        time.sleep(6)
        from_s = now_us() // US
        for number in range(trials):
            time.sleep(chance.random())
            turn = number % 3
            found_waits.append(_trial(log, found[turn]))
            place = found[turn].place
            found[turn] = Node(found[0].url, f"n{turn}", place, "--log", str(log)).ready()
            time.sleep(3)
        to_s = now_us() // US - 2
        time.sleep(1)
    accounted = dict(asyncio.run(rows(url, _ACCOUNTED, from_s * US, to_s * US)))
    states = dict(asyncio.run(rows(url, _STATES, from_s * US, to_s * US)))
    starts = [one for one in read_log(log) if from_s * US <= one.slot_us < to_s * US]
    return _summary(found_waits) | {
        "slots": (to_s - from_s) * JOBS,
        "unaccounted": sum(
            abs(to_s - from_s - accounted.get(job, 0)) for job in range(1, JOBS + 1)
        ),
        "states": states,
        "taken_over": sum(1 for one in starts if one.attempt > 1),
        "doubled": doubled(starts),
    }


def _summary(waits: list[dict[str, Wait]]) -> dict[str, Any]:
    firsts = [min(one.since_kill_s for one in each.values()) for each in waits if each]
    since_kill = [one.since_kill_s for each in waits for one in each.values()]
    since_due = [one.since_due_s for each in waits for one in each.values()]
    return {
        "kills": len(waits),
        "affected_jobs": len(since_kill),
        "kill_to_first_start_s": _median_and_worst(firsts),
        "kill_to_start_s": _median_and_worst(since_kill),
        "late_s": _median_and_worst(since_due),
    }


def _median_and_worst(values: list[float]) -> dict[str, float]:
    return {"median": round(percentile(values, 0.5), 3), "worst": round(max(values), 3)}
