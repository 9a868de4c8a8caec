"""10,000,000 stored schedules, and 1,000 real callbacks each second for five minutes.

The same callbacks then run with no other jobs stored, for comparison. The rare jobs are written
straight to the store. It needs 5 GB of disk, and takes about twenty minutes.
"""

import argparse
import asyncio
import json
import tempfile
import time
import uuid
from pathlib import Path

from bench.shared.installation import Installation, installation, rare_jobs
from bench.shared.steady_callbacks import add_callbacks, node, target
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.definition import Definition
from everbell.domain.times import US
from everbell.ports.store import NewJob
from everbell.stores.sqlite import SqliteStore

BATCH = 10_000


async def fill(path: Path, count: int) -> None:
    """Store jobs in the default project. Their uuids are ordered by time, as real ones are."""
    store = await SqliteStore.open(path)
    now_us = time.time_ns() // 1000
    batch = []
    for number, body in enumerate(rare_jobs(count), 1):
        action = HttpAction(url=body["action"]["url"])
        definition = Definition(name=body["name"], schedule=body["schedule"], action=action)
        key = str(uuid.UUID(int=(now_us * 1000 // US << 80) + number))
        first_us = compile_schedule(definition, key, now_us).next_us(now_us)
        batch.append(NewJob(uuid=key, project_id=1, definition=definition, next_slot_us=first_us))
        if len(batch) == BATCH or number == count:
            await store.add_jobs(batch, now_us)
            batch = []
    await store.close()


def main() -> None:
    """Print each result as a line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=10_000_000)
    parser.add_argument("--seconds", type=int, default=300)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory(dir="/var/tmp") as place, installation() as small:
        large = Installation(Path(place), api_max_jobs=2 * given.jobs)
        begun = time.perf_counter()
        asyncio.run(fill(large.place / "everbell.db", given.jobs))
        filled = {"fill_s": round(time.perf_counter() - begun), "gb": round(large.size() / 1e9, 2)}
        print(json.dumps(filled), flush=True)
        with target() as (url, pipe):
            for stored, made in ((given.jobs, large), (0, small)):
                add_callbacks(made, url)
                print(json.dumps({"stored": stored} | node(made, pipe, given.seconds)), flush=True)


if __name__ == "__main__":
    main()
