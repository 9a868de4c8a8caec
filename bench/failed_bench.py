"""What it costs to retry all failed work: time, and the memory of the node.

All reminders have the same job and planned time. The job is on hold, so no retry starts.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from contextlib import closing
from pathlib import Path

import apsw
import psutil
from later_bench import took_ms
from needs_bench import CONFIG, TRUE

from support.nodes import NodeProcess

_FAILED = (
    "WITH RECURSIVE step (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM step WHERE n < ?1)"
    " INSERT INTO runs (slot_us, due_us, finished_us, job_id, trigger_id, project_id, version,"
    " state, cause, input) SELECT ?2, ?2, ?2 + n, id, printf('at-2%016x', n), project_id, 1,"
    " 'failed', 'manual', json_object('data', printf('%0100d', n)) FROM jobs, step"
)


def to_last_page(node: NodeProcess, path: str) -> int:
    """Repeat a request with its cursor, and return how much work it has changed."""
    amount, body = 0, {}
    while body.get("cursor", "") is not None:
        page = node.call("POST", path, body)[1]["data"]
        amount, body = amount + page["count"], {"cursor": page["next"]}
    return amount


def measure(amount: int) -> str:
    """Return one line about retrying this many runs."""
    with tempfile.TemporaryDirectory() as place, closing(NodeProcess(Path(place), CONFIG)) as node:
        node.start()
        job_id = node.make("/jobs", {"name": "remind", "action": TRUE})["id"]
        node.make(f"/jobs/{job_id}/hold", {})
        node.stop()
        with closing(apsw.Connection(f"{place}/everbell.db")) as database:
            database.execute(_FAILED, (amount, int(time.time() - 60) * 10**6))
        node.start()
        assert to_last_page(node, "/failed-work/scan") == amount
        count_ms = took_ms(node, "GET", "/failed-work/count")
        process = psutil.Process(node.process.pid)
        cpu_s, before_mb = sum(process.cpu_times()[:2]), process.memory_info().rss / 1e6
        assert to_last_page(node, "/failed-work/retry") == amount
        cpu_s, after_mb = sum(process.cpu_times()[:2]) - cpu_s, process.memory_info().rss / 1e6
        assert to_last_page(node, "/failed-work/retry") == 0
    return (
        f"{amount:,} runs: counted in {count_ms:.0f} ms, queued in {cpu_s:.1f} s of CPU time;"
        f" memory from {before_mb:.0f} to {after_mb:.0f} MB"
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("amounts", type=int, nargs="*", default=[10_000, 100_000, 200_000])
    for number in parser.parse_args().amounts:
        print(measure(number), flush=True)
