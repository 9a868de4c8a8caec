"""Management commands of a Django project: by the runner, and called directly.

``outside``: in a new process, compared with ``manage.py send_orders --skip-checks``. ``inside``: in
the runner, compared with ``call_command``. The runner's time is that from the request of a run to
its end in the database.
"""

from __future__ import annotations

import argparse
import asyncio
import io
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any

from support.shop import shop_in

DIRECT = [sys.executable, "-m", "support.shop.manage", "send_orders", "--skip-checks"]


def timed(call: Callable[[], object]) -> float:
    """Return how long a call takes, in ms."""
    begun = time.perf_counter()
    call()
    return (time.perf_counter() - begun) * 1000


async def compare(name: str, direct: Callable[[], object], count: int) -> dict[str, float]:
    """Call a command directly and by the runner, in turns; return the median times."""
    from everbell.django.registry import project_jobs

    ours, theirs = [], []
    async with project_jobs().running():
        for _ in range(count + 1):
            theirs.append(await asyncio.to_thread(timed, direct))
            run = await (await project_jobs().jobs[name].run_now()).wait()
            assert run.state == "succeeded", run
            assert run.finished_us is not None
            ours.append((run.finished_us - run.key.slot_us) / 1000)
    runner_ms, direct_ms = median(ours[1:]), median(theirs[1:])
    found = {"runner_ms": runner_ms, "direct_ms": direct_ms, "overhead_ms": runner_ms - direct_ms}
    return {name: round(value, 1) for name, value in found.items()}


def measure(count: int) -> dict[str, Any]:
    """Compare a command in a new process, and one in the runner."""
    from django.contrib.auth.models import User
    from django.core.management import call_command

    call_command("migrate", verbosity=0)
    User.objects.create(username="anna")  # otherwise the report has nothing to do

    def outside() -> None:
        subprocess.run(DIRECT, check=True, capture_output=True)

    def inside() -> None:
        call_command("report", stdout=io.StringIO())

    return {
        "outside": asyncio.run(compare("send_orders", outside, count)),
        "inside": asyncio.run(compare("report", inside, count * 10)),
    }


def main() -> None:
    """Print the results, as JSON with --json."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--quick", action="store_true")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as place, shop_in(Path(place)):
        found = measure(5 if given.quick else 20)
    print(json.dumps(found, indent=1))


if __name__ == "__main__":
    main()
