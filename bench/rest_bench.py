"""What a small server pays while nothing is due: 30 daily jobs and one alert, on SQLite.

The figures are for the node and its children, from Linux' /proc. The database is below bench/,
because writes to a temporary directory in memory wouldn't count.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psutil

from support.free_ports import free_port

SETTLE_S = 15


def usage(pid: int) -> tuple[float, int, int, int]:
    """Return CPU seconds, wake-ups, bytes written and PSS of a process and its children."""
    family = [psutil.Process(pid), *psutil.Process(pid).children(recursive=True)]
    threads = [psutil.Process(thread.id) for it in family for thread in it.threads()]
    return (
        sum(sum(it.cpu_times()[:2]) for it in family),
        sum(it.num_ctx_switches().voluntary for it in threads),
        sum(it.io_counters().write_bytes for it in family),
        sum(it.memory_full_info().pss for it in family),
    )


def run(seconds: int) -> dict[str, float]:
    """Start a node, let it run one job, and measure it for some seconds."""
    everbell, hour = (sys.executable, "-m", "everbell"), (time.gmtime().tm_hour + 12) % 24
    action = {"kind": "command", "argv": ["true"]}
    jobs = [{"name": f"j{n}", "schedule": f"{n} {hour} * * *", "action": action} for n in range(30)]
    # Writes count only on a real disk, and /tmp may be in memory.
    with tempfile.TemporaryDirectory(dir="/var/tmp") as place:

        def call(*words: str) -> None:
            subprocess.run([*everbell, *words], cwd=place, capture_output=True, check=True)

        Path(place, "jobs.json").write_text(json.dumps({"jobs": jobs}))
        call("init", ".")
        mail = '[notifications]\nsmtp.host = "127.0.0.1"\n'
        Path(place, "everbell.toml").write_text(mail)
        call("apply", "-f", "jobs.json", "--yes")
        call("alert", "create", "ops", "--to", "ops@example.com")
        words, null = [*everbell, "start", "--port", str(free_port())], subprocess.DEVNULL
        with subprocess.Popen(words, cwd=place, stdout=null, stderr=null) as node:
            try:
                call("job", "run", "j0", "--wait")
                time.sleep(SETTLE_S)
                before = usage(node.pid)
                time.sleep(seconds)
                after = usage(node.pid)
            finally:
                node.terminate()
    cpu, wakeups, written, _ = ((b - a) / seconds for a, b in zip(before, after, strict=True))
    return {
        "wakeups_per_s": round(wakeups, 1),
        "cpu_percent": round(100 * cpu, 2),
        "written_mb_per_day": round(written * 86_400 / 1e6),
        "pss_mb": round(after[3] / 2**20),
    }


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--json", action="store_true")
    given = parser.parse_args()
    print(json.dumps(run(20 if given.quick else 120), indent=None if given.json else 1))
