"""Many jobs: how fast the API stores them, their size on disk, and the cost of large commands."""

import argparse
import json
import time
from contextlib import closing
from typing import Any

import apsw

from bench.shared.installation import installation, rare_jobs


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


def main() -> None:
    """Print the figures as JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="a fifth of the jobs")
    options = parser.parse_args()
    figures = {"storing": storing(10_000 if options.quick else 50_000)}
    figures |= commands(2000 if options.quick else 10_000)
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
