"""How soon a run starts after those that it needs, and what 10,000 waiting runs cost a node.

One node on SQLite runs a diamond of commands each second, and ten other commands each second. The
reference is the same node before the slot of the waiting runs. Queueing them at that slot is a
burst like any other, and has a separate figure.
"""

from __future__ import annotations

import argparse
import json
import tempfile
import time
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from statistics import median
from typing import Any

import psutil

from support.nodes import NodeProcess

CONFIG = '[server]\nhost = "127.0.0.1"\nport = {port}\n'
TRUE = {"kind": "command", "argv": ["true"]}
DIAMOND = {"a": (), "b": ("a",), "c": ("a",), "d": ("b", "c")}
WAITING, NEEDED, OTHERS, BATCH = 10_000, 1000, 10, 500
BURST_S = 5
PREPARE_S = 25
"""Time to store the jobs and restart the node, so that their requests don't count as its memory."""


def iso(at_s: float) -> str:
    return datetime.fromtimestamp(at_s, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def seconds_of(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def job(name: str, schedule: str, needs: tuple[str, ...] = (), **fields: Any) -> dict[str, Any]:
    needed = {"needs": {"jobs": needs}} if needs else {}
    return {"name": name, "schedule": schedule, "action": TRUE, **needed, **fields}


def store_jobs(node: NodeProcess, slot_s: int) -> None:
    """Store jobs that each wait for two of ``NEEDED``, whose machine is off; then the others."""
    once = f"@at {iso(slot_s)}"
    jobs = [job(f"needed{k}", once, run_on="host=off") for k in range(NEEDED)]
    pairs = ((f"needed{k % NEEDED}", f"needed{(k + 1) % NEEDED}") for k in range(WAITING))
    jobs += [job(f"waits{k}", once, pair) for k, pair in enumerate(pairs)]
    for first in range(0, len(jobs), BATCH):
        node.make("/jobs", jobs[first : first + BATCH])
    anchors = (iso(slot_s - 1000 + k / OTHERS) for k in range(OTHERS))
    others = [job(f"other{k}", "@every 1s", anchor_at=at) for k, at in enumerate(anchors)]
    node.make("/jobs", [*others, *(job(it, "* * * * * *", of) for it, of in DIAMOND.items())])


def sleep_until(at_s: float) -> None:
    time.sleep(max(at_s - time.time(), 0))


def cost(process: psutil.Process, from_s: float, to_s: float) -> dict[str, float]:
    """Return a process's share of a core between two times, and its memory after them."""
    sleep_until(from_s)
    before = sum(process.cpu_times()[:2])
    sleep_until(to_s)
    used = 100 * (sum(process.cpu_times()[:2]) - before) / (to_s - from_s)
    return {"cpu_percent": round(used, 1), "rss_mb": round(process.memory_info().rss / 1e6, 1)}


def timing(node: NodeProcess, from_s: float, to_s: float) -> dict[str, float]:
    """Return the lateness of the other jobs, and the gap before the diamond's last step."""

    def runs(name: str) -> dict[str, Any]:
        found = node.runs(f"&job={name}&from={iso(from_s)}&to={iso(to_s)}&state=succeeded")
        return {run["slot"]: run for run in found}

    late = sorted(run["lateness_ms"] for k in range(OTHERS) for run in runs(f"other{k}").values())
    branches = [runs(name) for name in DIAMOND["d"]]
    gaps = [
        seconds_of(run["started_at"]) - max(seconds_of(it[slot]["finished_at"]) for it in branches)
        for slot, run in runs("d").items()
    ]
    return {
        "p99_ms": round(late[int(len(late) * 0.99) - 1], 1),
        "max_ms": round(late[-1], 1),
        "gap_ms": round(median(gaps) * 1000, 1),
    }


def run(seconds: int) -> dict[str, Any]:
    """Measure for some seconds before the slot, and for as long after it."""
    with tempfile.TemporaryDirectory() as place, closing(NodeProcess(Path(place), CONFIG)) as node:
        node.start()
        slot_s = int(time.time()) + PREPARE_S + seconds
        store_jobs(node, slot_s)
        node.stop()
        node.start()
        process = psutil.Process(node.process.pid)
        from_s = max(slot_s - seconds - 1, time.time() + 2)
        before = cost(process, from_s, slot_s - 1)
        after = cost(process, slot_s + BURST_S, slot_s + BURST_S + seconds)
        before |= timing(node, from_s, slot_s - 2)
        after |= timing(node, slot_s + BURST_S, slot_s + BURST_S + seconds - 1)
        burst_ms = timing(node, slot_s - 2, slot_s + BURST_S)["max_ms"]
        waiting = sum(run["job"].startswith("waits") for run in node.runs("&state=queued"))
        assert waiting == WAITING, f"only {waiting} runs wait"
    return {"waiting": waiting, "without": before, "with": after, "burst_ms": burst_ms}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--json", action="store_true")
    given = parser.parse_args()
    print(json.dumps(run(15 if given.quick else 40), indent=None if given.json else 1))
