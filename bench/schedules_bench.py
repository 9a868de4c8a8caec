"""How much longer a Python program takes to restart if it has many schedules from run time."""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile

PROGRAM = """
import asyncio, sys, time
begun = time.perf_counter()
from everbell import Everbell

app = Everbell("shop")
digest = app.add(dict, name="digest")

async def main():
    async with app.running():
        print(time.perf_counter() - begun)
        users = range(int(sys.argv[1]))
        for first in users[::50]:
            some = users[first : first + 50]
            await asyncio.gather(*(digest.schedules.set(n, "@yearly", user=n) for n in some))

asyncio.run(main())
"""


def run(count: int, url: str) -> dict[str, float]:
    """Return the median seconds from the first import until the node runs."""
    with tempfile.TemporaryDirectory() as directory:

        def start(added: int = 0) -> float:
            command = [sys.executable, "-c", PROGRAM, str(added)]
            env = {**os.environ, "EVERBELL_DATABASE_URL": url}
            return float(subprocess.check_output(command, cwd=directory, env=env))

        start()
        without_s = statistics.median(start() for _ in range(5))
        start(count)
        with_s = statistics.median(start() for _ in range(5))
    return {"without_s": without_s, "with_s": with_s, "ratio": with_s / without_s}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--schedules", type=int, default=10_000)
    parser.add_argument("--database", default="sqlite:///bench.db", help="an empty database")
    options = parser.parse_args()
    print(json.dumps(run(options.schedules, options.database)))
