"""Compares two versions: the working tree, and the commit BASE.

``make bench BASE=main~5`` and ``make bench-cluster BASE=...`` (``PAIRS=5``; ``ARGS=--quick``: 15
minutes each; ``ARGS="--quick --only store,http"``: some parts). Both versions are copied into a
temporary directory and run their own benchmarks, part by part, one right after the other, with
alternating order. So a temporary slowdown of the machine affects both.

Ratios are speeds of this version relative to the base: above 1 is faster. Each is the median of the
pairs, with the minimum and maximum. ``slower`` marks a median of more than 5 % below 1, ``slower?``
one that not all pairs confirm. The results are in ``bench/results/versions-*.json``.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from parts import CLUSTER, SINGLE

HERE = Path(__file__).parent
ROOT = HERE.parent
PARTS = {"single": SINGLE, "cluster": CLUSTER}
LONG = {"roles", "failover"}
"""Only measured if ``--only`` names them."""
SLOWER = 0.95
LOCK = "requirements/dev.lock"
# The results to compare, by their names in the benchmarks, and whether more is better.
FIGURES = {
    "everbell_us": False, "parse_us": False, "decide_us": False, "due_us": False,
    "finish_us": False, "cpu_us_per_run": False, "server_cpu_us_per_run": False,
    "p50_ms": False, "p99_ms": False, "fill_s": False, "start_s": False, "rss_mb": False,
    "cpu_percent": False, "cpu_percent_each": False, "server_cpu_percent": False,
    "kill_to_start_s": False, "cycles_per_s": True, "starts_per_s": True, "durable_per_s": True,
    "runs_per_s": True, "jobs_per_s": True, "job_bytes": False, "cpu_s": False,
}  # fmt: skip
NAMES = ("text", "tz", "mode", "node", "nodes", "jobs", "schedules", "rate")
"""Fields that identify a row of a list."""


class Version(NamedTuple):
    """A copy of a version, and the interpreter with its dependencies."""

    place: Path
    python: str

    def measure(self, group: str, part: str, *more: str) -> dict[str, float] | None:
        """Return the figures of a part; None if this version can't be measured."""
        paths = os.pathsep.join(str(self.place / name) for name in ("src", "bench", "tests"))
        done = subprocess.run(
            [self.python, "-P", str(HERE / "parts.py"), group, part, *more],
            env={**os.environ, "PYTHONPATH": paths},
            cwd=self.place,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            print(done.stderr[-2000:], file=sys.stderr)
            return None
        return dict(figures(json.loads(done.stdout.splitlines()[-1]), ""))


def figures(found: Any, name: str) -> Iterator[tuple[str, float]]:
    """Yield what counts in the answer of a bench, each with its own name."""
    if isinstance(found, dict):
        name = " ".join([name, *(_shown(key, found[key]) for key in NAMES if key in found)]).strip()
        for key, value in found.items():
            if key not in FIGURES:
                yield from figures(value, f"{name} {key}" if isinstance(value, dict) else name)
                continue
            one = value["median"] if isinstance(value, dict) else value
            yield f"{name} {key}".strip(), max(one) if isinstance(one, list) else one
    elif isinstance(found, list):
        rows = [dict(figures(row, name)) for row in found]
        for key in dict.fromkeys(key for row in rows for key in row):
            yield key, median(row[key] for row in rows if key in row)  # rounds have the same names


def _shown(key: str, value: Any) -> str:
    return value if isinstance(value, str) else f"{value} {key}"


def copy_base(commit: str, place: Path) -> Version:
    """Copy a commit; it gets its own environment only if it needs other packages."""
    words = ["git", "archive", commit]
    archive = subprocess.run(words, cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        sys.exit(f"no commit {commit}")
    place.mkdir()
    subprocess.run(["tar", "-x", "-C", place], input=archive.stdout, check=True)
    if (place / LOCK).read_text() == (ROOT / LOCK).read_text():
        return Version(place, sys.executable)
    print("... the base needs other packages: installing them", file=sys.stderr, flush=True)
    env = {**os.environ, "PYTHON": sys.executable, "VENV": ".venv"}
    subprocess.run(["sh", "scripts/setup.sh"], cwd=place, env=env, check=True)
    return Version(place, str(place / ".venv" / "bin" / "python"))


def copy_ours(place: Path) -> Version:
    """Copy the working tree, so that it can be edited meanwhile."""
    for name in ("src", "bench", "tests/support"):
        shutil.copytree(ROOT / name, place / name, ignore=shutil.ignore_patterns("results"))
    return Version(place, sys.executable)


def compare(versions: dict[str, Version], group: str, given: argparse.Namespace) -> dict[str, Any]:
    """Measure both versions alternately; return the pairs of each figure."""
    found: dict[str, Any] = {}
    more = ["--quick"] if given.quick else []
    for number in range(given.pairs):
        for part in given.only:
            print(f"... pair {number + 1} of {given.pairs}: {part}", file=sys.stderr, flush=True)
            order = list(versions)[:: -1 if number % 2 else 1]
            pair = {name: versions[name].measure(group, part, *more) for name in order}
            base, ours = pair["base"], pair["ours"]
            if base is None or ours is None:
                print(f"... {part} failed: this pair does not count", file=sys.stderr)
                continue
            for name in (one for one in ours if one in base):
                found.setdefault(f"{part}: {name}", []).append((base[name], ours[name]))
    return found


def row(name: str, pairs: list[tuple[float, float]]) -> dict[str, Any]:
    """Summarize the pairs of one figure."""
    more_is_better = FIGURES[name.rpartition(" ")[2]]
    speeds = [
        (ours / base if more_is_better else base / ours) if base and ours else 1.0
        for base, ours in pairs
    ]
    speed = median(speeds)
    mark = ""
    if speed < SLOWER:
        mark = "slower" if max(speeds) < 1 else "slower?"
    return {
        "figure": name,
        "base": median(base for base, _ in pairs),
        "ours": median(ours for _, ours in pairs),
        "speed": round(speed, 3),
        "lowest": round(min(speeds), 3),
        "highest": round(max(speeds), 3),
        "mark": mark,
    }


def main() -> None:
    """Compare, store and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("group", choices=PARTS)
    parser.add_argument("base", help="a commit, branch or tag")
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--quick", action="store_true", help="smaller numbers")
    parser.add_argument("--only", help="some parts, with commas between them")
    parser.add_argument("--json", action="store_true")
    given = parser.parse_args()
    known = PARTS[given.group]
    given.only = given.only.split(",") if given.only else [one for one in known if one not in LONG]
    if unknown := set(given.only) - set(known):
        parser.error(f"--only knows {', '.join(known)}, not {', '.join(sorted(unknown))}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # the copies are removed first
    with tempfile.TemporaryDirectory(prefix="everbell-bench-") as place:
        versions = {
            "base": copy_base(given.base, Path(place) / "base"),
            "ours": copy_ours(Path(place) / "ours"),
        }
        pairs = compare(versions, given.group, given)
    rows = [row(name, pairs[name]) for name in pairs]
    (HERE / "results").mkdir(exist_ok=True)
    (HERE / "results" / f"versions-{given.group}.json").write_text(json.dumps(rows, indent=1))
    if given.json:
        print(json.dumps(rows, indent=1))
        return
    print(f"{'figure':72} {'base':>12} {'this':>12}  speed  (lowest to highest)")
    for one in rows:
        print(
            f"{one['figure']:72} {one['base']:12.6g} {one['ours']:12.6g}  {one['speed']:5.2f}"
            f"  ({one['lowest']:.2f} to {one['highest']:.2f})  {one['mark']}"
        )


if __name__ == "__main__":
    main()
