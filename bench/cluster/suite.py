"""Measures nodes on PostgreSQL, and other schedulers on the same server: ``make bench-cluster``.

burst      10,000 jobs due at once: one node, three nodes, and four other schedulers
idle       100,000 stored jobs: idle nodes, lateness, and an outage of the only node
failover   one of three nodes is killed, repeatedly
ends       2,000 callbacks that fail or succeed together
rehearsal  an ordinary production
pgqueuer   only the bursts of one node and of pgqueuer; not run by default

Each project has a default alert. Nodes and peers reach a durable database through a proxy that
adds 2 ms to each round trip. All figures are also written to ``bench/results/cluster.json``.
"""

import argparse
import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median_low
from typing import Any

from bench import RESULTS, ROOT
from bench.cluster import mass_ends
from bench.cluster.burst import burst
from bench.cluster.failover import failover
from bench.cluster.harness import SETTINGS, alike
from bench.cluster.rehearsal import rehearse
from bench.cluster.steady import idle, precision, stored
from bench.shared.distance import distant
from support.servers.postgres_server import PostgresServer
from support.servers.redis_server import RedisServer

HERE = Path(__file__).parent
PEERS = ROOT / ".venv" / "peers" / "bin" / "python"
RESULTS_FILE = RESULTS / "cluster.json"
PARTS = ("burst", "idle", "failover", "ends", "rehearsal")
"""What is measured by default. ``burst`` includes the part ``pgqueuer``."""
# Celery beat compares its whole schedule at each start, which takes two minutes for 10,000 entries.
# The other two make several round trips for each job.
SIZES = {"procrastinate": 2000, "apscheduler": 2000, "celery": 1000}
Row = tuple[str, str, str, str]


def _say(text: str) -> None:
    print(f"... {text}", file=sys.stderr, flush=True)


def _new_url(server: PostgresServer) -> str:
    return server.url(server.new_database())


def peer(name: str, count: int, direct_url: str) -> dict[str, Any]:
    """Measure one peer in its own environment, as far from its database as our nodes are."""
    _say(f"burst of {count}: {name}")
    outside = {key: value for key, value in os.environ.items() if key != "PYTHONPATH"}
    with distant(direct_url) as database:
        words = [str(PEERS), str(HERE / "peers.py"), name, str(count), database.url]
        done = subprocess.run(
            words, capture_output=True, text=True, check=False, timeout=240, env=outside
        )
    if done.returncode:
        sys.exit(f"{name} failed:\n{done.stderr[-2000:]}")
    found: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
    return found


def bursts(server: PostgresServer, *, quick: bool) -> dict[str, Any]:
    """Measure bursts of Everbell and the fastest peer in turn; then slower peers."""
    count = 2000 if quick else 10_000
    rounds = 1 if quick else 3
    found: dict[str, list[dict[str, Any]]] = {"one": [], "three": [], "peers": []}
    redis = RedisServer()
    try:
        for number in range(rounds):
            _say(f"round {number + 1} of {rounds}: bursts of {count}")
            found["one"].append(burst(server, count, alike(1)))
            found["three"].append(burst(server, count, alike(3)))
            found["peers"].append(peer("pgqueuer", count, _new_url(server)))
        for name, most in SIZES.items():
            small = min(most, count // 4 if quick else count)
            url = f"redis://127.0.0.1:{redis.port}/1" if name == "celery" else _new_url(server)
            found["peers"].append(peer(name, small, url))
    finally:
        redis.close()
    return found


def steady(server: PostgresServer, *, quick: bool) -> dict[str, Any]:
    """Measure idle nodes, precision and an outage, with many stored schedules."""
    count = 10_000 if quick else 100_000
    _say(f"{count} stored schedules: idle, precision, outage")
    url, took = asyncio.run(stored(server, count))
    quiet = idle(server, url, count, 8 if quick else 30)
    return {
        "fill_s": round(took, 1),
        "idle": quiet,
        "precision": precision(server, url, count, 6 if quick else 30),
    }


def failovers(server: PostgresServer, *, quick: bool) -> dict[str, Any]:
    """Kill one of three nodes repeatedly."""
    trials = 3 if quick else 12
    _say(f"failover: {trials} kills")
    return failover(server, trials)


def against_pgqueuer(server: PostgresServer, *, quick: bool) -> dict[str, Any]:
    """Measure only the bursts of one node and of pgqueuer, in turn."""
    count = 5000 if quick else 10_000
    ours = []
    theirs = []
    for _ in range(1 if quick else 3):
        ours.append(burst(server, count, alike(1)))
        theirs.append(peer("pgqueuer", count, _new_url(server)))
    figures = {
        "jobs": count,
        "our_starts_per_s": _median(ours, "starts_per_s"),
        "our_durable_per_s": _median(ours, "durable_per_s"),
        "its_starts_per_s": _median(theirs, "starts_per_s"),
        "its_own_pace_per_s": _median(theirs, "own_pace_per_s"),
    }
    return figures | {"ratio": round(figures["our_starts_per_s"] / figures["its_starts_per_s"], 2)}


def ends(server: PostgresServer, *, quick: bool) -> dict[str, Any]:
    """Measure callbacks that fail together, and callbacks that succeed together."""
    figures = {}
    for outcome in ("fail", "succeed"):
        scenario = mass_ends.Scenario(jobs=500 if quick else 2000, outcome=outcome)
        _say(f"{scenario.jobs} callbacks {outcome} together")
        figures[outcome] = mass_ends.measure(scenario, _new_url(server))
    return figures


def rehearsal(server: PostgresServer, *, quick: bool) -> dict[str, Any]:
    """Measure an ordinary production."""
    _say("rehearsal with two nodes and an agent")
    return asyncio.run(rehearse(server, 200 if quick else 2000))


MEASURES: dict[str, Callable[..., dict[str, Any]]] = {
    "burst": bursts,
    "idle": steady,
    "failover": failovers,
    "ends": ends,
    "rehearsal": rehearsal,
    "pgqueuer": against_pgqueuer,
}


def _median(rows: list[dict[str, Any]], key: str) -> int:
    return int(median_low(row[key] for row in rows))


def table(found: dict[str, Any]) -> Iterator[Row]:
    """Yield rows of (what, ours, yardstick, ratio)."""
    if "burst" in found:
        yield from _burst_rows(found["burst"])
    if "idle" in found:
        yield from _steady_rows(found["idle"])
    if "failover" in found:
        yield from _failover_rows(found["failover"])
    for part in ("ends", "rehearsal", "pgqueuer"):
        for name, value in found.get(part, {}).items():
            yield (f"{part}: {name}", json.dumps(value), "", "")


def _burst_rows(found: dict[str, Any]) -> Iterator[Row]:
    ours = {"1 node": found["one"], "3 nodes": found["three"]}
    queue = [row for row in found["peers"] if row["peer"] == "pgqueuer"]
    for name, rows in ours.items():
        pace = _median(rows, "starts_per_s")
        what = f"burst of {rows[0]['jobs']} Python jobs, {name}"
        lost = sum(row["lost"] for row in rows)
        doubled = sum(row["doubled"] for row in rows)
        cpu = f"{_median(rows, 'cpu_us_per_run')} us of CPU each, of the server's"
        cpu += f" {_median(rows, 'server_cpu_us_per_run')}"
        yield (what, f"{pace} starts/s", cpu, f"lost {lost}, doubled {doubled}")
        for key, label in (("starts_per_s", "pgqueuer"), ("own_pace_per_s", "its own pace")):
            theirs = _median(queue, key)
            yield ("", "", f"{label} {theirs}/s", f"{pace / theirs:.2f}x (target 2.5x)")
        durable = _median(rows, "durable_per_s")
        whole = _median(rows, "whole_per_s")
        ours_too = f"{durable}/s to the last durable end, {whole}/s from the first claim"
        yield ("", ours_too, "", "")
    pace = _median(found["one"], "starts_per_s")
    for row in found["peers"]:
        if row["peer"] != "pgqueuer":
            many = f"burst of {row['jobs']}, {row['started']} started"
            theirs = f"{row['peer']} {row['starts_per_s']}/s"
            yield (many, f"{pace} starts/s (1 node)", theirs, f"{pace / row['starts_per_s']:.1f}x")


def _steady_rows(found: dict[str, Any]) -> Iterator[Row]:
    quiet = found["idle"]
    yield (
        f"idle cluster of 3, {quiet['schedules']} far-away jobs",
        f"{max(quiet['cpu_percent_each'])} % of a core, each at most",
        f"server {quiet['server_cpu_percent']} %, {quiet['wal_bytes_per_s']} B/s of its log",
        "target: under 1 %",
    )
    yield (
        "writes of the idle cluster",
        f"{quiet['heartbeat_rows_per_s']} rows/s of heartbeats",
        f"others {quiet['other_rows_per_s']}/s {quiet['other_tables'] or ''}",
        "target: no others",
    )
    exact, outage = found["precision"]
    yield (
        f"{exact['schedules']} schedules, {exact['due_each_second']} due each second",
        f"p50 {exact['p50_ms']}, p99 {exact['p99_ms']}, max {exact['max_ms']} ms late",
        f"{exact['runs']} runs, {exact['early']} early",
        "target: p99 at most 20 ms",
    )
    yield (
        f"the only node killed, {outage['down_s']} s away",
        f"unaccounted {outage['unaccounted']} of {outage['slots']}, doubled {outage['doubled']}",
        f"{outage['states']}, made up {outage['all_made_up_after_back_s']} s after its return",
        "target: 0 unaccounted",
    )


def _failover_rows(found: dict[str, Any]) -> Iterator[Row]:
    for key, label, target in (
        ("kill_to_first_start_s", "to the next start of any of its jobs", ""),
        ("kill_to_start_s", "to each of its jobs' next start", "target: median 1, worst 5"),
        ("late_s", "each next start, against its slot", ""),
    ):
        yield (
            f"kill -9 of one of 3 nodes, {label}",
            f"median {found[key]['median']}, worst {found[key]['worst']} s",
            f"{found['kills']} kills, {found['affected_jobs']} jobs affected",
            target,
        )
    yield (
        "slots of that time",
        f"unaccounted {found['unaccounted']} of {found['slots']}, doubled {found['doubled']}",
        f"{found['states']}, taken over {found['taken_over']}",
        "target: 0 and 0",
    )


def measure(parts: list[str], *, quick: bool) -> dict[str, Any]:
    """Measure some parts on one server."""
    begun = time.monotonic()
    found: dict[str, Any] = {"quick": quick}
    RESULTS.mkdir(exist_ok=True)
    server = PostgresServer(durable=True, settings=SETTINGS)
    try:
        for name in parts:
            found[name] = MEASURES[name](server, quick=quick)
            found["took_s"] = round(time.monotonic() - begun)
            # After each part, so that an interrupted run leaves its figures.
            RESULTS_FILE.write_text(json.dumps(found, indent=1))
    finally:
        server.close()
    return found


def main() -> None:
    """Measure, store and print the results."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="smaller sizes and fewer rounds")
    parser.add_argument("--only", default=",".join(PARTS), help=f"some of {','.join(MEASURES)}")
    parser.add_argument("--json", action="store_true")
    given = parser.parse_args()
    parts = given.only.split(",")
    if unknown := set(parts) - set(MEASURES):
        parser.error(f"--only knows {', '.join(MEASURES)}, not {', '.join(sorted(unknown))}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # servers and nodes are ended first
    found = measure(parts, quick=given.quick)
    rows = list(table(found))
    if given.json:
        print(json.dumps(found, indent=1))
        return
    for row in rows:
        print("{:66}  {:60}  {:84}  {}".format(*row))


if __name__ == "__main__":
    main()
