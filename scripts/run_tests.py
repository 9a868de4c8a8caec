"""Runs all tests in two groups at the same time: those that wait, and those that use the CPU.

    python scripts/run_tests.py -k cron

Tests with real processes and sleeps use little CPU time, so five of them run in parallel with
``WORKERS`` others. These have a lower priority: real processes have to be on time. The other
versions of Django follow the group that ends first. All arguments go to pytest. With paths among
them, or with ``WORKERS=0`` (one test after the other), there is only one group.
"""

import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import IO

ROOT = Path(__file__).resolve().parents[1]
WAITING = ("tests/e2e", "tests/docs", "tests/proof", "tests/integration/cli")
WAITING_WORKERS = "5"
DJANGO = "scripts/django_versions.py"
NICE = ("nice", "-n", "5")
NOTHING_SELECTED = 5  # pytest's exit code
RAM_DISK, RAM_BYTES = Path("/dev/shm"), 8 << 30


def ram_disk() -> Path | None:
    """Return a directory in memory, if there is room: tests create thousands of databases."""
    if not RAM_DISK.is_dir():
        return None
    disk = os.statvfs(RAM_DISK)
    is_usable = disk.f_bavail * disk.f_frsize >= RAM_BYTES and not disk.f_flag & os.ST_NOEXEC
    return RAM_DISK if is_usable else None


def main(words: list[str]) -> int:
    """Return 1 if any test failed."""
    os.chdir(ROOT)
    workers = os.environ.get("WORKERS", "4")  # also on two cores: they often wait for a database
    pytest = (sys.executable, "-m", "pytest", *words)
    # Tests in chunks share servers. Those with real processes start one by one, the slowest first,
    # except groups that share what is expensive to start.
    chunks = ("-n", workers, "--dist", "worksteal")
    one_by_one = ("-n", WAITING_WORKERS, "--dist", "loadgroup")
    ignored = (f"--ignore={path}" for path in WAITING)
    with ExitStack() as stack:
        scratch = stack.enter_context(tempfile.TemporaryDirectory(dir=ram_disk()))
        Path(scratch).chmod(0o1777)  # like /tmp: servers and commands run as other users
        env = {**os.environ, "TMPDIR": scratch}
        if workers == "0" or any(Path(word.partition("::")[0]).exists() for word in words):
            return subprocess.run((*pytest, *chunks), env=env, check=False).returncode
        outputs = [stack.enter_context(tempfile.TemporaryFile()) for _ in range(2)]

        def start(*command: str, output: IO[bytes] | None = None) -> subprocess.Popen[bytes]:
            process = subprocess.Popen(command, env=env, stdout=output, stderr=output)
            stack.callback(process.wait)
            stack.callback(process.terminate)
            return process

        groups = [
            start(*pytest, *one_by_one, *WAITING, output=outputs[0]),
            start(*NICE, *pytest, *chunks, *ignored),
        ]
        if not {"-k", "-m"} & set(words):
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)  # until a group has ended
            groups.append(start(*NICE, sys.executable, DJANGO, *words, output=outputs[1]))
        codes = {group.wait() for group in groups}
        for output in outputs:
            output.seek(0)
            print(output.read().decode(errors="replace"), end="", flush=True)
    return int(bool(codes - {0, NOTHING_SELECTED}) or codes == {NOTHING_SELECTED})


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
