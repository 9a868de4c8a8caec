"""Many jobs: how fast the API stores them, their size on disk, and the cost of large commands."""

from __future__ import annotations

import json
import sys
import time
from contextlib import closing
from typing import Any

import apsw
from installation import installation, rare_jobs


def storing(count: int) -> dict[str, Any]:
    """Store jobs in requests of a thousand."""
    with installation() as made:
        empty = made.size()
        with made.node():
            begun = time.perf_counter()
            made.store(rare_jobs(count))
            took_s = time.perf_counter() - begun
        with closing(apsw.Connection(str(made.place / "everbell.db"))) as db:
            audit = db.execute("SELECT sum(pgsize) FROM dbstat WHERE name LIKE 'audit%'").get
        return {
            "jobs_per_s": round(count / took_s),
            "job_bytes": (made.size() - empty - audit) // count,
            "audit_bytes": audit // count,
        }


def commands(count: int) -> dict[str, Any]:
    """Apply a file of new jobs, export them and verify them, without a node."""
    with installation(api_max_batch=count) as made:
        text = json.dumps({"owner": "bench", "jobs": list(rare_jobs(count))})
        (made.place / "jobs.json").write_text(text)
        found = {"apply": made.command("apply", "-f", "jobs.json")}
        found["export"] = made.command("export")
        time.sleep(6)  # `verify` leaves out the last seconds
        return found | {"verify": made.command("verify")}


if __name__ == "__main__":
    is_quick = "--quick" in sys.argv
    found = {"storing": storing(10_000 if is_quick else 50_000)}
    print(json.dumps(found | commands(2000 if is_quick else 10_000)))
