"""Measures one part for ``pairs.py``, and prints its figures as JSON.

Everbell and the benchmarks come from the version in PYTHONPATH, so this file imports them only
through ``_load``. The sizes are large enough to compare, and small enough to repeat.
"""

import argparse
import asyncio
import contextlib
import importlib.util
import json
import pkgutil
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median
from typing import Any

import uvloop

WORKING_TREE = Path(__file__).parents[2]
FLAT_NAMES = {
    "node.next_slots:run": "cron_bench:run",
    "node.burst:burst": "python_bench:storm",
    "node.lateness:measure": "storm_bench:precision",
    "shared.store_cycles:through_the_store": "store_bench:through_the_store",
    "cluster.harness:PostgresServer": "cluster_parts:PostgresServer",
    "cluster.harness:SETTINGS": "cluster_parts:SETTINGS",
    "cluster.harness:alike": "cluster_parts:alike",
    "cluster.burst:burst": "cluster_storm:storm",
    "cluster.steady:lateness": "cluster_steady:lateness",
    "cluster.steady:stored": "cluster_steady:stored",
    "cluster.steady:idle": "cluster_steady:idle",
    "cluster.failover:failover": "cluster_faults:failover",
}
"""Where each name is in versions up to 1.5, which have all benchmarks in one folder."""


def _load(name: str) -> Any:
    """Return ``SUBJECT.MODULE:NAME`` from the benchmarks of the measured version."""
    is_package = importlib.util.find_spec("bench") is not None
    return pkgutil.resolve_name(f"bench.{name}" if is_package else FLAT_NAMES[name])


def _switch_threads_as_a_node_does() -> None:
    sys.setswitchinterval(pkgutil.resolve_name("everbell.bootstrap:SWITCH_S"))


def next_slots(*, quick: bool) -> Any:
    run = _load("node.next_slots:run")
    return run(1000 if quick else 3000)


def store(*, quick: bool) -> Any:
    measure = _load("shared.store_cycles:through_the_store")
    results = []
    for _ in range(3 if quick else 9):
        with tempfile.TemporaryDirectory() as place:
            results.append(uvloop.run(measure(Path(place, "bench.db"), batch=1000, rounds=30)))
    return {key: median(figures[key] for figures in results) for key in results[0]}


def burst(*, quick: bool) -> Any:
    measure = _load("node.burst:burst")
    modes = ["async"] if quick else ["async", "inline", "thread"]
    _switch_threads_as_a_node_does()
    return [uvloop.run(measure(mode, count=5000)) for mode in modes]


def lateness(*, quick: bool) -> Any:
    measure = _load("node.lateness:measure")
    _switch_threads_as_a_node_does()
    return uvloop.run(measure(rate=200, seconds=8 if quick else 30, spread=True))


def many_jobs(*, quick: bool) -> Any:
    """Run the working tree's benchmark, which needs only the version's command line and API."""
    command = [sys.executable, "-m", "bench.node.many_jobs"]
    if quick:
        command.append("--quick")
    return json.loads(subprocess.check_output(command, cwd=WORKING_TREE))


def _postgres() -> contextlib.closing[Any]:
    start_server = _load("cluster.harness:PostgresServer")
    settings = _load("cluster.harness:SETTINGS")
    return contextlib.closing(start_server(durable=True, settings=settings))


def cluster_burst(*, quick: bool) -> Any:
    measure = _load("cluster.burst:burst")
    alike = _load("cluster.harness:alike")
    rounds = 1 if quick else 3
    with _postgres() as server:
        return [measure(server, 10_000, alike(nodes)) for _ in range(rounds) for nodes in (1, 3)]


def cluster_steady(*, quick: bool) -> Any:
    measure = _load("cluster.steady:lateness")
    alike = _load("cluster.harness:alike")
    with _postgres() as server:
        return measure(server, alike(3), seconds=8 if quick else 30)


def cluster_idle(*, quick: bool) -> Any:
    store_jobs = _load("cluster.steady:stored")
    measure = _load("cluster.steady:idle")
    count = 10_000 if quick else 100_000
    with _postgres() as server:
        url, fill_s = asyncio.run(store_jobs(server, count))
        return {"fill_s": fill_s} | measure(server, url, count, seconds=10 if quick else 30)


def cluster_failover(*, quick: bool) -> Any:
    measure = _load("cluster.failover:failover")
    with _postgres() as server:
        return measure(server, trials=3 if quick else 12)


PARTS = {
    "node": {
        "next_slots": next_slots,
        "store": store,
        "burst": burst,
        "lateness": lateness,
        "many_jobs": many_jobs,
    },
    "cluster": {
        "burst": cluster_burst,
        "steady": cluster_steady,
        "idle": cluster_idle,
        "failover": cluster_failover,
    },
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("group", choices=PARTS)
    parser.add_argument("part")
    parser.add_argument("--quick", action="store_true")
    options = parser.parse_args()
    measure = PARTS[options.group][options.part]
    print(json.dumps(measure(quick=options.quick)))


if __name__ == "__main__":
    main()
