"""What a pooler costs one node whose PostgreSQL is 2 ms away: round trips, and lost callbacks.

Each load is measured on a direct connection, and through PgBouncer in transaction mode. The
delay is between the node and the pooler, as with a hosted database.
"""

import argparse
import contextlib
import tempfile
import time
from collections.abc import Iterator
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

from bench.cluster.harness import SETTINGS
from bench.shared.default_alert import alert_job
from bench.shared.distance import DistantDatabase, distant
from bench.shared.figures import percentile
from bench.shared.steady_callbacks import SETTLE_S, target
from support.processes.nodes import NodeProcess
from support.servers.pgbouncer import pgbouncer
from support.servers.postgres_server import PostgresServer

MODES = ("direct", "transaction")
LOADS = (0, 1, 1000)
"""Callbacks per second."""
BATCH = 100
LAST_ARRIVALS_S = 2
"""How long to wait for the callbacks of the last slot."""
CONFIG = '[server]\nhost = "127.0.0.1"\nport = {{port}}\n[database]\nurl = "{url}"\n'


class Figures(NamedTuple):
    """The result of one load."""

    round_trips_per_s: float
    lost: int
    p99_ms: float


@contextlib.contextmanager
def database_in(mode: str, server: PostgresServer) -> Iterator[DistantDatabase]:
    """Yield a new database at a distance, behind a pooler unless the mode is "direct"."""
    with contextlib.ExitStack() as stack:
        if mode == "direct":
            url = server.url(server.new_database())
        else:
            url = stack.enter_context(pgbouncer(server, f"pool_mode = {mode}"))
        yield stack.enter_context(distant(url))


def add_callbacks(node: NodeProcess, url: str, numbers: range) -> None:
    """Store jobs that are due each second, and that never catch up."""
    action = {"kind": "http", "url": url}
    job = {"schedule": "* * * * * *", "action": action, "misfire": {"policy": "skip"}}
    for first in range(0, len(numbers), BATCH):
        batch = numbers[first : first + BATCH]
        node.make("/jobs", [job | {"name": f"busy-{number}"} for number in batch])


def measure(database: DistantDatabase, pipe: Connection, load: int, seconds: int) -> Figures:
    """Let the node settle under its present load, and then measure it."""
    first_slot = int(time.time()) + SETTLE_S
    time.sleep(first_slot - time.time())
    round_trips_before = database.round_trips()
    time.sleep(seconds)
    round_trips = database.round_trips() - round_trips_before

    time.sleep(LAST_ARRIVALS_S)
    pipe.send(range(first_slot, first_slot + seconds))
    late_s = pipe.recv()
    p99_ms = percentile(late_s, 0.99) * 1000 if late_s else 0.0
    return Figures(round_trips / seconds, load * seconds - len(late_s), p99_ms)


def measure_loads(mode: str, server: PostgresServer, seconds: int) -> dict[int, Figures]:
    """Return the figures of one node under each load."""
    figures = {}
    with (
        tempfile.TemporaryDirectory(prefix="everbell-bench-") as place,
        database_in(mode, server) as database,
        target() as (url, pipe),
        contextlib.closing(NodeProcess(Path(place), CONFIG.format(url=database.url))) as node,
    ):
        node.start()
        node.make("/jobs", alert_job())
        stored = 0
        for load in LOADS:
            add_callbacks(node, url, range(stored, load))
            stored = load
            figures[load] = measure(database, pipe, load, seconds)
    return figures


def main() -> None:
    """Print one line for each mode and load."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=20, help="how long to measure each load")
    seconds = parser.parse_args().seconds
    by_mode = {}
    with contextlib.closing(PostgresServer(durable=True, settings=SETTINGS)) as server:
        for mode in MODES:
            by_mode[mode] = measure_loads(mode, server, seconds)
            for load, figures in by_mode[mode].items():
                ratio = figures.round_trips_per_s / by_mode["direct"][load].round_trips_per_s
                print(
                    f"{mode}, {load} callbacks per second:"
                    f" {figures.round_trips_per_s:.1f} round trips per second ({ratio:.2f} times),"
                    f" {figures.lost} lost, 99 % within {figures.p99_ms:.0f} ms",
                    flush=True,
                )


if __name__ == "__main__":
    main()
