"""Three nodes without a database server, with default settings: callbacks, and lost leaders.

The target of the callbacks records their arrival. Everything runs on this machine.
"""

import asyncio
import contextlib
import random
import signal
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench.shared.default_alert import alert_command
from bench.shared.figures import own_cpu_s, percentile
from everbell.domain.times import US
from support.proof.checker import Bounds
from support.proof.cluster import BUSY_S
from support.proof.machines import Machines, processes
from support.proof.record import now_us

WARM_S = 5
DOWN_S = 4


@contextlib.contextmanager
def _cluster(jobs: int) -> Iterator[Machines]:
    """Start three nodes with jobs that are all due at each full second."""
    with (
        tempfile.TemporaryDirectory() as place,
        contextlib.closing(Machines(Path(place))) as machines,
    ):
        (Path(place) / "everbell.toml").write_text('callbacks.private_addresses = "allow"')
        machines.start()
        machines.members[0].cli(*alert_command())
        action = {"kind": "http", "url": machines.receiver.url()}
        job = {"schedule": "* * * * * *", "action": action, "overlap": "allow"}
        job["misfire"] = {"policy": "all"}
        body = [{**job, "name": f"job-{number}"} for number in range(jobs)]
        for first in range(0, jobs, 100):
            some = body[first : first + 100]
            status, answer = machines.members[0].call("POST", "/api/v1/jobs", some, BUSY_S)
            assert status == 201, answer
            machines.jobs += answer["data"]
        time.sleep(WARM_S)
        yield machines


def _cpu_s(machines: Machines) -> tuple[float, float]:
    """Return the CPU time of the nodes, and of their rqlite."""
    nodes_s = 0.0
    rqlite_s = 0.0
    for member in machines.members:
        *children, node = processes(member)
        nodes_s += own_cpu_s(node)
        rqlite_s += sum(own_cpu_s(child) for child in children)
    return nodes_s, rqlite_s


def callbacks(per_s: int, seconds: int) -> dict[str, Any]:
    """Return how late callbacks arrive, and how many cores that takes."""
    with _cluster(per_s) as machines:
        before = _cpu_s(machines)
        from_us = now_us()
        time.sleep(seconds)
        nodes, rqlite = ((b - a) / seconds for a, b in zip(before, _cpu_s(machines), strict=True))
        time.sleep(3)
        starts = [
            (one.run, (one.at_us - one.key.slot_us) / 1000)
            for one in machines.seen()
            if one.kind == "start" and one.key and 0 <= one.key.slot_us - from_us < seconds * US
        ]
    late = list(dict(starts).values())
    return {
        "due": per_s * seconds,
        "arrived": len(late),
        "late_ms": {f"p{it}": round(percentile(late, it / 100)) for it in (50, 99, 100)},
        "cores": {"nodes": round(nodes, 2), "rqlite": round(rqlite, 2)},
        "repeated": len(starts) - len(late),
    }


def failover(trials: int) -> dict[str, Any]:
    """Return the seconds from the loss of the leader to the start of runs claimed after it.

    The system closes the connections of a killed process. A machine that loses power is silent.
    """
    chance = random.Random(7)
    losses: dict[str, list[int]] = {"killed": [], "silent": []}
    with _cluster(30) as machines:
        for kind in [*losses] * trials:
            time.sleep(2 + chance.random())
            leader = machines.leader()
            with machines.fault(kind, heals_s=15):
                machines.signal_all(leader, signal.SIGSTOP)
                losses[kind].append(now_us())
                if kind == "killed":
                    machines.cut_power(leader)
                time.sleep(DOWN_S)
                if kind == "silent":
                    machines.cut_power(leader)
                leader.launch()
                leader.await_ready(BUSY_S)
        machines.settle(BUSY_S)
        verdict = machines.verdict(Bounds(late_s=BUSY_S))
        found: dict[str, Any] = {"violations": [one.detail for one in verdict.violations]}
        runs = asyncio.run(machines.ledger()).rows
    starts = sorted(
        (it.started_us, it.claimed_us or 0, it.key.job_id) for it in runs if it.started_us
    )
    for kind, instants in losses.items():
        waits = [
            {job: (at - lost) / US for at, claimed, job in reversed(starts) if claimed > lost}
            for lost in instants
        ]
        for name, choose in (("first_start_s", min), ("every_job_s", max)):
            values = [round(choose(it.values()), 2) for it in waits]
            found[f"{kind}_{name}"] = {"median": percentile(values, 0.5), "worst": max(values)}
    return found
