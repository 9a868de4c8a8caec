"""Compares two versions: the working tree, and the commit BASE.

``make bench BASE=main~5`` and ``make bench-cluster BASE=...``; ``ARGS="--only store,burst"``
selects parts. Both versions are copied into a temporary directory and run their own benchmarks,
part by part, in alternating order. A temporary slowdown of the machine therefore affects both.

Ratios are speeds of this version relative to the base: above 1 is faster. Each is the median of the
pairs, with the minimum and maximum. ``slower`` marks a median of more than 5 % below 1, ``slower?``
one that not all pairs confirm. The results are in ``bench/results/pairs-*.json``.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any

from bench import RESULTS
from bench.compare import pair_parts
from bench.compare.pair_parts import PARTS
from bench.compare.versions import Version, copy_base, copy_ours

LONG = {"failover"}
"""Only measured if ``--only`` names them."""
SLOWER = 0.95
# The figures to compare, by their names in the benchmarks.
MORE_IS_BETTER = {"cycles_per_s", "starts_per_s", "durable_per_s", "jobs_per_s"}
LESS_IS_BETTER = {
    "everbell_us", "parse_us", "decide_us", "due_us", "finish_us", "cpu_us_per_run",
    "server_cpu_us_per_run", "p50_ms", "p99_ms", "fill_s", "rss_mb", "cpu_percent_each",
    "server_cpu_percent", "kill_to_start_s", "job_bytes", "cpu_s",
}  # fmt: skip
FIGURES = MORE_IS_BETTER | LESS_IS_BETTER
NAMES = ("text", "tz", "mode", "nodes", "jobs", "schedules", "rate")
"""Fields that identify a row of a list."""


def measure(version: Version, group: str, part: str, *more: str) -> dict[str, float] | None:
    """Return the figures of a part; None if this version can't be measured."""
    # Before `bench` was a package, its modules were imported from that folder.
    is_package = (version.place / "bench" / "__init__.py").exists()
    folders = ("src", "tests", "." if is_package else "bench")
    paths = os.pathsep.join(str(version.place / folder) for folder in folders)
    done = subprocess.run(
        [version.python, "-P", pair_parts.__file__, group, part, *more],
        env={**os.environ, "PYTHONPATH": paths},
        cwd=version.place,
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


def compare(versions: dict[str, Version], group: str, given: argparse.Namespace) -> dict[str, Any]:
    """Measure both versions alternately; return the pairs of each figure."""
    found: dict[str, Any] = {}
    more = ["--quick"] if given.quick else []
    for number in range(given.pairs):
        for part in given.only:
            print(f"... pair {number + 1} of {given.pairs}: {part}", file=sys.stderr, flush=True)
            order = ["ours", "base"] if number % 2 else ["base", "ours"]
            pair = {name: measure(versions[name], group, part, *more) for name in order}
            base = pair["base"]
            ours = pair["ours"]
            if base is None or ours is None:
                print(f"... {part} failed: this pair does not count", file=sys.stderr)
                continue
            for name in (one for one in ours if one in base):
                found.setdefault(f"{part}: {name}", []).append((base[name], ours[name]))
    return found


def row(name: str, pairs: list[tuple[float, float]]) -> dict[str, Any]:
    """Summarize the pairs of one figure."""
    more_is_better = name.rsplit(maxsplit=1)[-1] in MORE_IS_BETTER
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
    RESULTS.mkdir(exist_ok=True)
    (RESULTS / f"pairs-{given.group}.json").write_text(json.dumps(rows, indent=1))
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
