"""How fast one node on SQLite starts 10,000 empty Python jobs that are due at the same second.

Starts per second are counted from the due time to the last start, for each mode of a function.
"""

import argparse
import asyncio
import contextlib
import gc
import json
import tempfile
import time
from datetime import UTC, datetime
from typing import Any

import uvloop

from bench.shared.default_alert import store_alert
from everbell import Everbell, at
from everbell.bootstrap import tune_process
from everbell.ports.store import RunFilter

MODES = ("async", "inline", "thread")


async def burst(mode: str, count: int) -> dict[str, Any]:
    """Measure N jobs with one function, all due at the same time."""
    starts: list[int] = []

    async def astart() -> None:
        starts.append(time.time_ns() // 1000)

    def start() -> None:
        starts.append(time.time_ns() // 1000)

    settings = {"engine.max_queue": 2 * count}
    with tempfile.TemporaryDirectory() as place, contextlib.chdir(place):
        app = Everbell("bench", database="sqlite:///bench.db", settings=settings)
        due_s = int(time.time()) + 5 + count // 500  # time to store the jobs
        when = at(datetime.fromtimestamp(due_s, UTC))
        for number in range(count):
            function = astart if mode == "async" else start
            app.add(function, when, name=f"job-{number}", mode="auto" if mode == "async" else mode)
        begun = time.monotonic()
        async with app.running():
            sync_s = time.monotonic() - begun
            await store_alert(app.services.store, project_id=1)
            assert time.time() < due_s, "storing the jobs took too long; is the machine busy?"
            gc.freeze()
            cpu_s = time.process_time()
            while len(starts) < count and time.time() < due_s + 60:
                await asyncio.sleep(0.05)
            assert app.node is not None
            await app.node.engine.run_loop.wait_until_idle()
            await app.node.engine.finisher.flush()
            cpu_s = time.process_time() - cpu_s
            ledger_us = time.time_ns() // 1000 - due_s * 1_000_000
            rows = await _succeeded(app)
    late = sorted(one - due_s * 1_000_000 for one in starts)
    return {
        "mode": mode,
        "jobs": count,
        "sync_s": round(sync_s, 2),
        "first_ms": round(late[0] / 1000, 1),
        "last_ms": round(late[-1] / 1000, 1),
        "cpu_us_per_run": round(cpu_s / count * 1e6, 1),
        "starts_per_s": round(count / (late[-1] / 1e6)),
        "ledger_ms": round(ledger_us / 1000, 1),
        "lost": count - rows,
        "doubled": len(starts) - count,
    }


async def _succeeded(app: Everbell) -> int:
    rows = 0
    before = None
    store = app.services.store
    while page := await store.list_runs(RunFilter(states=("succeeded",)), 1000, before):
        rows += len(page)
        before = page[-1].key
    return rows


def main() -> None:
    """Print the figures as JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="1,000 jobs")
    options = parser.parse_args()
    count = 1000 if options.quick else 10_000
    tune_process()
    for mode in MODES:
        print(json.dumps(uvloop.run(burst(mode, count))), flush=True)


if __name__ == "__main__":
    main()
