"""Runs tests as if today were another date.

    python scripts/on_dates.py +1y 2028-03-26T01:58@Europe/Berlin -- tests/unit -k cron

``+1y`` is a year from now. After ``@`` is the machine's time zone, by default UTC. All arguments
after ``--`` go to pytest. The tests and the servers that they start load a library that shifts
their clocks (``shifted_clock.c``); clocks continue from the given time.
"""

import os
import subprocess
import sys
import tempfile
from datetime import UTC, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

from everbell.system import SystemClock

ROOT = Path(__file__).resolve().parents[1]
SOURCE = ROOT / "scripts" / "shifted_clock.c"


def environment(date: str) -> dict[str, str]:
    """Return the variables that move a process to a date. Raises ValueError: it is not a date."""
    now = datetime.fromtimestamp(SystemClock().now_us() // 1_000_000, UTC)
    local, _, zone = date.partition("@")
    if local.startswith("+") and local.endswith("y"):
        then = now + timedelta(days=365 * int(local[1:-1]))
    else:
        then = datetime.fromisoformat(local).replace(tzinfo=ZoneInfo(zone or "UTC"))
    return {"CLOCK_SHIFT_S": str(int((then - now).total_seconds())), "TZ": zone or "UTC"}


def main(words: list[str]) -> int:
    """Run pytest for each date; return 1 if tests failed on any."""
    end = words.index("--") if "--" in words else len(words)
    moved = {date: environment(date) for date in words[:end]}
    failed = []
    with tempfile.TemporaryDirectory(prefix="everbell-clock-") as directory:
        # PostgreSQL runs as another user, which must be able to read the library.
        Path(directory).chmod(0o755)
        library = f"{directory}/shifted_clock.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", library, SOURCE], check=True)
        for date, variables in moved.items():
            print(f"=== tests on {date} ===", flush=True)
            given = {**os.environ, **variables, "LD_PRELOAD": library}
            command = [sys.executable, "-m", "pytest", *words[end + 1 :]]
            if subprocess.run(command, cwd=ROOT, env=given, check=False).returncode:
                failed.append(date)
    if failed:
        print(f"tests failed on: {' '.join(failed)}", file=sys.stderr)
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
