"""Runs per second of Python jobs that do nothing, with one process and with two.

More runs are due than the machine can start, and each finished one is counted in the ledger.
"""

from __future__ import annotations

import json
import os
import sqlite3
import sys
import time
from contextlib import closing
from statistics import median

from default_alert import alert_command
from installation import installation

JOBS = 20_000
SETTLE_S = 6


def rate(processes: int, seconds: int) -> int:
    """Return the runs per second."""
    with installation(python_allow="idle", engine_max_queue=100_000) as made:
        (made.place / "idle.py").write_text("async def nothing():\n    pass\n")
        made.env["PYTHONPATH"] = os.pathsep.join(
            (str(made.place), os.environ.get("PYTHONPATH", ""))
        )
        job = {"schedule": "* * * * * *", "action": {"kind": "python", "function": "idle:nothing"}}
        made.command(*alert_command())
        with made.node("--processes", str(processes)):
            made.request("/api/v1/holds", {"scope": "all"})
            made.store(job | {"name": f"idle-{number}"} for number in range(JOBS))
            made.command("hold", "release", "--missed", "skip")
            first_us = int((time.time() + SETTLE_S) * 1e6)
            time.sleep(SETTLE_S + seconds)
        with closing(sqlite3.connect(made.place / "everbell.db")) as db:
            [(runs,)] = db.execute(
                "SELECT count(*) FROM runs"
                " WHERE state = 'succeeded' AND finished_us - ? BETWEEN 0 AND ?",
                (first_us, seconds * 1_000_000),
            )
    return runs // seconds


if __name__ == "__main__":
    rounds, length_s = (1, 4) if "--quick" in sys.argv else (5, 8)
    pairs = [(rate(1, length_s), rate(2, length_s)) for _ in range(rounds)]
    found = {"one": median(one for one, _ in pairs), "two": median(two for _, two in pairs)}
    print(json.dumps(found | {"ratio": round(median(two / one for one, two in pairs), 2)}))
