"""What a small server pays while nothing is due: 30 daily jobs and one alert, on SQLite.

The figures are for the node and its children, from Linux' /proc.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import psutil

from bench.shared.figures import own_cpu_s
from support.processes.free_ports import free_port

SETTLE_S = 15


class Usage(NamedTuple):
    cpu_s: float
    wakeups: int
    written_bytes: int
    pss_bytes: int


def usage(pid: int) -> Usage:
    """Return what a process and its children have used so far."""
    family = [psutil.Process(pid), *psutil.Process(pid).children(recursive=True)]
    threads = [psutil.Process(thread.id) for it in family for thread in it.threads()]
    return Usage(
        cpu_s=sum(own_cpu_s(it) for it in family),
        wakeups=sum(it.num_ctx_switches().voluntary for it in threads),
        written_bytes=sum(it.io_counters().write_bytes for it in family),
        pss_bytes=sum(it.memory_full_info().pss for it in family),
    )


def run(seconds: int) -> dict[str, float]:
    """Start a node, let it run one job, and measure it for some seconds."""
    everbell = (sys.executable, "-m", "everbell")
    hour = (time.gmtime().tm_hour + 12) % 24
    action = {"kind": "command", "argv": ["true"]}
    jobs = [{"name": f"j{n}", "schedule": f"{n} {hour} * * *", "action": action} for n in range(30)]
    # Writes count only on a real disk, and /tmp may be in memory.
    with tempfile.TemporaryDirectory(dir="/var/tmp") as place:

        def call(*words: str) -> None:
            subprocess.run([*everbell, *words], cwd=place, capture_output=True, check=True)

        Path(place, "jobs.json").write_text(json.dumps({"jobs": jobs}))
        call("init", ".")
        mail = f'[notifications]\nsmtp.host = "127.0.0.1"\nsmtp.port = {free_port()}\n'
        Path(place, "everbell.toml").write_text(mail)
        call("apply", "-f", "jobs.json", "--yes")
        call("alert", "create", "ops", "--to", "ops@example.com")
        words = [*everbell, "start", "--port", str(free_port())]
        null = subprocess.DEVNULL
        with subprocess.Popen(words, cwd=place, stdout=null, stderr=null) as node:
            try:
                call("job", "run", "j0", "--wait")
                time.sleep(SETTLE_S)
                before = usage(node.pid)
                time.sleep(seconds)
                after = usage(node.pid)
            finally:
                node.terminate()
    written_per_s = (after.written_bytes - before.written_bytes) / seconds
    return {
        "wakeups_per_s": round((after.wakeups - before.wakeups) / seconds, 1),
        "cpu_percent": round(100 * (after.cpu_s - before.cpu_s) / seconds, 2),
        "written_mb_per_day": round(written_per_s * 86_400 / 1e6),
        "pss_mb": round(after.pss_bytes / 2**20),
    }


def main() -> None:
    """Print the figures as JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="20 seconds instead of 120")
    options = parser.parse_args()
    print(json.dumps(run(20 if options.quick else 120)))


if __name__ == "__main__":
    main()
