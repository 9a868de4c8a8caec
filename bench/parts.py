"""Measures one part of the benches for ``versions.py``: ``python -P parts.py NAME [--quick]``.

Benchmarks and code are from the version in PYTHONPATH, so this file may only use what both versions
have. Other schedulers and ceilings aren't measured, because they are the same for both. The sizes
differ from ``run.py`` and ``cluster.py``: large enough to compare, small enough to repeat.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any

import uvloop


def _bench(name: str) -> Any:
    return importlib.import_module(name)


def _run(work: Any) -> Any:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(work)


def _script(name: str, quick: bool) -> Any:
    words = [sys.executable, str(_bench(name).__file__), "--json", *["--quick"][: int(quick)]]
    return json.loads(subprocess.run(words, stdout=subprocess.PIPE, check=True).stdout)


def cron(quick: bool) -> Any:
    return _bench("cron_bench").run(1000 if quick else 3000)


def store(quick: bool) -> Any:
    with tempfile.TemporaryDirectory() as place:
        rounds = [
            _run(_bench("store_bench").through_the_store(Path(place) / f"{number}.db", 1000, 30))
            for number in range(3 if quick else 9)
        ]
    return {key: median(one[key] for one in rounds) for key in rounds[0]}


def storm(quick: bool) -> Any:
    bench = _bench("storm_bench")
    sys.setswitchinterval(_bench("everbell.bootstrap").SWITCH_S)
    return {
        "storm": [_run(bench.storm(10_000)) for _ in range(1 if quick else 3)],
        "precision": _run(bench.precision(200, 8 if quick else 30, spread=True)),
    }


def python(quick: bool) -> Any:
    bench = _bench("python_bench")
    sys.setswitchinterval(_bench("everbell.bootstrap").SWITCH_S)
    return [_run(bench.storm(mode, 5000)) for mode in bench.MODES[: 1 if quick else 3]]


def http(quick: bool) -> Any:
    found = _script("http_bench", quick)
    return {kind: found[kind] for kind in ("single", "batch")}


def scale(quick: bool) -> Any:
    return _script("scale_bench", quick)["scale"]


def size(quick: bool) -> Any:
    """This one is always the working tree's: it uses only the command line and the API."""
    words = [sys.executable, str(Path(__file__).with_name("size_bench.py")), *["--quick"][:quick]]
    return json.loads(subprocess.run(words, stdout=subprocess.PIPE, check=True).stdout)


def _on_server(measure: Callable[[Any], Any]) -> Any:
    parts = _bench("cluster_parts")
    server = parts.PostgresServer(durable=True, settings=parts.SETTINGS)
    try:
        return measure(server)
    finally:
        server.close()


def cluster_storm(quick: bool) -> Any:
    bench, alike = _bench("cluster_storm"), _bench("cluster_parts").alike

    def measure(server: Any) -> Any:
        counts = [1, 3] * (1 if quick else 3)
        return [bench.storm(server, 10_000, alike(count)) for count in counts]

    return _on_server(measure)


def cluster_steady(quick: bool) -> Any:
    bench, alike = _bench("cluster_steady"), _bench("cluster_parts").alike
    return _on_server(lambda server: bench.lateness(server, alike(3), 8 if quick else 30))


def cluster_idle(quick: bool) -> Any:
    bench = _bench("cluster_steady")

    def measure(server: Any) -> Any:
        count = 10_000 if quick else 100_000
        url, took = asyncio.run(bench.stored(server, count))
        return {"fill_s": took} | bench.idle(server, url, count, 10 if quick else 30)

    return _on_server(measure)


def cluster_roles(quick: bool) -> Any:
    return _on_server(lambda server: _bench("cluster").roles(server, quick=quick))


def cluster_failover(quick: bool) -> Any:
    return _on_server(lambda server: _bench("cluster").failovers(server, quick=quick))


SINGLE = {one.__name__: one for one in (cron, store, storm, python, http, scale, size)}
CLUSTER = {
    one.__name__.removeprefix("cluster_"): one
    for one in (cluster_storm, cluster_steady, cluster_idle, cluster_roles, cluster_failover)
}

if __name__ == "__main__":
    group, name, *more = sys.argv[1:]
    found = {"single": SINGLE, "cluster": CLUSTER}[group][name]("--quick" in more)
    print(json.dumps(found))
