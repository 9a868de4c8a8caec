"""Counts the instructions of fixed work, for the working tree and a commit.

``make bench-count BASE=main``; ``ARGS="--only 'job list' status"`` counts some of it. With a fixed
hash seed, Valgrind's counts repeat on a busy machine too. Only "start and stop" includes timers, so
it varies a little. ``WORK`` uses public interfaces only, and runs on every release since 1.0.
``SLOTS_OF_NODE`` needs 1.4, and is counted for each slot.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench.compare import counted_node
from bench.compare.versions import Version, copy_base, copy_ours
from support.processes.free_ports import free_port
from support.processes.nodes import until

EVERBELL = ("-m", "everbell")
SLOTS = """
from everbell.domain.schedule import parse_schedule
for text in ("*/5 * * * *", "0 9 * * mon-fri", "30 2 L * *"):
    schedule, at_us = parse_schedule(text, "Europe/Berlin"), 1_800_000_000_000_000
    for _ in range(2000 if "L" in text else 20_000):
        at_us = schedule.next_us(at_us)
"""
RUNS = """
from everbell import Everbell
from everbell.testing.kit import freeze
app = Everbell("bench")
async def work(): pass
for number in range(100):
    app.add(work, "* * * * *", name=f"j{number}")
with freeze(app, "2026-03-01T00:00:30Z") as time:
    time.advance(minutes=10)
    time.assert_ran("j99", times=10)
"""
READS = {"job list": ("job", "list"), "status": ("status",), "why": ("why", "j0")}
WORK = {
    "help": (*EVERBELL, "--help"),
    **{name: (*EVERBELL, *words) for name, words in READS.items()},
    **{f"{name}, beside a node": (*EVERBELL, *words) for name, words in READS.items()},
    "start and stop": (*EVERBELL, "start"),
    "apply of 1,000 jobs": (*EVERBELL, "apply", "-f", "1000.json", "--yes"),
    "export of 1,000 jobs": (*EVERBELL, "export"),
    "42,000 next slots": ("-c", SLOTS),
    "1,000 runs, from claim to stored end": ("-c", RUNS),
}

SLOTS_OF_NODE = {
    "a run": "run",
    "a late run": "late",
    "a callback": "call",
    "a callback with a secret": "secret",
    "a callback with OAuth": "oauth",
    "a skipped slot": "skip",
}
"""The scenes of ``counted_node.py``."""
ON_REQUEST = ("a callback with a secret", "a callback with OAuth")
"""Only ``--only`` counts these. For OAuth, the base must be 1.13 or later."""
ROUNDS = 4
"""How many slots of each job are counted. The first two, and the start, are subtracted."""


class Place:
    """A directory with a database of 30 daily jobs, for one version."""

    def __init__(self, version: Version) -> None:
        self._python = version.python
        self._path = version.place / "node"
        self._env = os.environ | {"PYTHONPATH": str(version.place / "src"), "PYTHONHASHSEED": "0"}
        self._env |= {"EVERBELL_SERVER_PORT": str(free_port())}
        self._env.pop("PYTHONDONTWRITEBYTECODE", None)
        self._path.mkdir()
        action = {"kind": "command", "argv": ["true"]}
        for count in (30, 1000):
            jobs = [
                {"name": f"j{it}", "schedule": f"{it % 60} 3 * * *", "action": action}
                for it in range(count)
            ]
            (self._path / f"{count}.json").write_text(json.dumps({"jobs": jobs}))
        self._run("-m", "compileall", "-q", str(version.place / "src"))
        self._run(*EVERBELL, "init", ".")
        self._run(*EVERBELL, "apply", "-f", "30.json", "--yes")

    def _start(self, *words: str) -> subprocess.Popen[bytes]:
        (self._path / "log").write_bytes(b"")
        # Appending, so that a node that is still running doesn't overwrite a command's counts.
        with (self._path / "log").open("ab") as log:
            return subprocess.Popen(words, cwd=self._path, env=self._env, stdout=log, stderr=log)

    def _log(self) -> str:
        return (self._path / "log").read_text()

    def _run(self, *words: str) -> None:
        if self._start(self._python, *words).wait():
            sys.exit(self._log())

    def _node(self, *words: str) -> subprocess.Popen[bytes]:
        node = self._start(*words)
        until(lambda: "listening on" in self._log() or node.poll() is not None, 120, "a node")
        return node

    def count(self, name: str) -> int:
        """Return the instructions of one piece of work, or of one slot."""
        if name in WORK:
            return self._count(name, WORK[name])
        scene = (counted_node.__file__, SLOTS_OF_NODE[name])
        beginning = self._count(name, (*scene, "2"))
        whole = self._count(name, (*scene, str(2 + ROUNDS)))
        return (whole - beginning) // (ROUNDS * counted_node.JOBS)

    def _count(self, name: str, arguments: tuple[str, ...]) -> int:
        out = self._path / "counts"
        words = ["valgrind", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={out}"]
        words += ["--child-silent-after-fork=yes", self._python, *arguments]
        if name == "start and stop":
            process = self._node(*words)
            process.terminate()
        elif name.endswith("beside a node"):
            node = self._node(self._python, *EVERBELL, "start")
            process = self._start(*words)
            process.wait()
            node.terminate()
            node.wait()
        else:
            if name.startswith("export"):
                self._run(*WORK["apply of 1,000 jobs"])
            process = self._start(*words)
        process.wait()
        found = re.search(r"I +refs: +([\d,]+)", self._log())
        if (
            found is None
            or "Traceback" in self._log()
            or re.search("^error", self._log(), re.MULTILINE)
        ):
            sys.exit(f"{name} failed:\n{self._log()}")
        return int(found[1].replace(",", ""))


def main() -> None:
    """Print the instructions for both versions."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("base")
    names = [*WORK, *SLOTS_OF_NODE]
    parser.add_argument("--only", nargs="+", choices=names, default=set(names) - set(ON_REQUEST))
    given = parser.parse_args()
    if not shutil.which("valgrind"):
        sys.exit("valgrind is missing; on Debian: apt-get install valgrind")
    with tempfile.TemporaryDirectory() as top, ThreadPoolExecutor(2) as pool:
        versions = (copy_base(given.base, Path(top, "base")), copy_ours(Path(top, "ours")))
        places = list(pool.map(Place, versions))
        print(f"{'instructions':40}{given.base:>10}{'this':>10}{'ratio':>8}")
        for name in (it for it in names if it in given.only):
            base, ours = pool.map(Place.count, places, [name] * 2)
            unit, size = ("M", 1e6) if name in WORK else ("k", 1e3)
            cells = "".join(f"{count / size:9,.0f}{unit}" for count in (base, ours))
            print(f"{name:40}{cells}{ours / base:8.2f}", flush=True)


if __name__ == "__main__":
    main()
