"""Lateness of shell commands that are due at once: a node on SQLite, a bare loop, supercronic.

Each job is ``sh -c "stamp FILE"``, where ``stamp`` is a static C program that appends the time.
The programs take turns, so that they meet the same load. Only the node records its runs.
"""

import argparse
import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any

import psutil

from bench.shared.default_alert import alert_command
from support.processes.nodes import NodeProcess

PERIOD_S = 5
SCHEDULE = f"*/{PERIOD_S} * * * * * *"
STAMP = r"""
#include <fcntl.h>
#include <stdio.h>
#include <time.h>
int main(int count, char **words) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    int file = open(words[1], O_WRONLY | O_APPEND | O_CREAT, 0644);
    return dprintf(file, "%ld.%09ld\n", (long)now.tv_sec, now.tv_nsec) < 0;
}
"""


def next_slot() -> int:
    """Return the next due time that is at least a second away."""
    return (int(time.time()) + 1 + PERIOD_S) // PERIOD_S * PERIOD_S


def p99_ms(stamps: Path, slot: int, jobs: int) -> float:
    """Wait for all stamps of a slot, and return their lateness."""
    time.sleep(max(slot + PERIOD_S / 2 - time.time(), 0))
    while time.time() < slot + 60:
        times = map(float, stamps.read_text().split() if stamps.exists() else ())
        late = sorted(one - slot for one in times if one >= slot)
        if len(late) >= jobs:
            return late[int(jobs * 0.99) - 1] * 1000
        time.sleep(0.2)
    sys.exit(f"only {len(late)} of {jobs} commands ran")


def cpu_s(*processes: psutil.Process) -> float:
    """Return the CPU time of some processes, with that of their children that have ended."""
    return sum(sum(process.cpu_times()[:4]) for process in processes)


def bare(line: str, stamps: Path, jobs: int) -> tuple[float, float]:
    """Return the lateness and the CPU time of a plain loop."""
    slot = next_slot()
    time.sleep(slot - time.time())
    before_s = cpu_s(psutil.Process())
    pids = [os.posix_spawn("/bin/sh", ["sh", "-c", line], {}) for _ in range(jobs)]
    for pid in pids:
        os.waitpid(pid, 0)
    used_s = cpu_s(psutil.Process()) - before_s
    return p99_ms(stamps, slot, jobs), used_s


@contextlib.contextmanager
def running(words: list[str], place: Path, **env: str) -> Iterator[psutil.Process]:
    quiet: Any = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(words, cwd=place, env=os.environ | env, **quiet) as process:
        try:
            yield psutil.Process(process.pid)
        finally:
            process.terminate()


def supercronic(line: str, stamps: Path, jobs: int) -> float:
    (stamps.parent / "crontab").write_text(f"{SCHEDULE} {line}\n" * jobs)
    with running(["supercronic", "crontab"], stamps.parent):
        return p99_ms(stamps, next_slot(), jobs)


def everbell(line: str, stamps: Path, jobs: int) -> tuple[float, float, float]:
    """Return the lateness and the CPU time of a later burst, and the MB of node and launcher."""
    with tempfile.TemporaryDirectory() as place:
        node = NodeProcess(Path(place), '[server]\nhost = "127.0.0.1"\nport = {port}\n')
        action = {"kind": "command", "argv": ["sh", "-c", line]}
        listed = [{"name": f"job-{n}", "schedule": SCHEDULE, "action": action} for n in range(jobs)]
        Path(place, "jobs.json").write_text(json.dumps({"jobs": listed}))
        node.cli("apply", "-f", "jobs.json", "--yes")
        node.cli(*alert_command())
        with running([sys.executable, "-m", "everbell", "start"], Path(place)) as process:
            begun = time.time()
            while not stamps.exists() or stamps.stat().st_mtime < begun:
                if time.time() > begun + 60:
                    sys.exit("the node started no command")
                time.sleep(0.2)
            slot = next_slot() + PERIOD_S  # the first burst may still be running before the next
            time.sleep(slot - 1 - time.time())  # runs are claimed half a second ahead
            family = (process, *process.children())
            before_s = cpu_s(*family)
            late_ms = p99_ms(stamps, slot, jobs)
            used_s = cpu_s(*family) - before_s
            return late_ms, used_s, sum(it.memory_info().rss for it in family) / 1e6


def run(jobs: int, rounds: int) -> dict[str, Any]:
    """Return the medians of several rounds."""
    found: dict[str, list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as place:
        program = Path(place, "stamp")
        stamps = Path(place, "stamps")
        compiler = ["cc", "-O2", "-static", "-x", "c", "-o", str(program), "-"]
        subprocess.run(compiler, input=STAMP, text=True, check=True)
        given = (f"{program} {stamps}", stamps, jobs)
        for _ in range(rounds):
            late_ms, used_s, rss_mb = everbell(*given)
            found["everbell_ms"].append(late_ms)
            found["rss_mb"].append(rss_mb)
            bare_ms, bare_s = bare(*given)
            found["bare_ms"].append(bare_ms)
            found["ratio"].append(late_ms / bare_ms)
            found["cpu_ratio"].append(used_s / bare_s)
            if shutil.which("supercronic"):
                found["supercronic_ms"].append(supercronic(*given))
    medians = {name: round(median(values), 2) for name, values in found.items()}
    return {"jobs": jobs, **medians, "ratios": [round(one, 2) for one in found["ratio"]]}


def main() -> None:
    """Print the figures as JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one round instead of five")
    options = parser.parse_args()
    print(json.dumps(run(jobs=500, rounds=1 if options.quick else 5)))


if __name__ == "__main__":
    main()
