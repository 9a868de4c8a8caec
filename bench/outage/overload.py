"""What a node sends when more callbacks are due than it can carry, and after a pause.

It first finds the node's capacity: the calls per second without an alert, when too many are due.
Each case then offers a multiple of that, with and without a default alert. Below the capacity, the
node is also suspended for three seconds.
"""

import argparse
import contextlib
import itertools
import json
import time
from collections.abc import Iterator, Sequence
from multiprocessing.connection import Connection
from typing import NamedTuple

import psutil

from bench.shared import steady_callbacks
from bench.shared.default_alert import alert_command
from bench.shared.distance import distant
from bench.shared.installation import installation
from support.servers.postgres_server import PostgresServer

LOADS = (0.7, 2.0, 5.0)
POLICIES = ("skip", "latest")
PERIODS_S = (1, 10)
FIRST_OFFER = 2000
"""Callbacks per second with which the search for the capacity begins."""
SETTLE_S = 6
COUNTED_S = 10
PAUSE_S = 3


class Case(NamedTuple):
    """``per_second``: how many callbacks are due on average."""

    per_second: int
    policy: str = "skip"
    period_s: int = 1
    has_alert: bool = False
    postgres: bool = False


@contextlib.contextmanager
def loaded_node(case: Case) -> Iterator[tuple[psutil.Process, Connection]]:
    """Yield a node whose jobs have run for a few seconds, and the pipe of their target."""
    with contextlib.ExitStack() as stack:
        settings = {}
        if case.postgres:
            server = stack.enter_context(contextlib.closing(PostgresServer(durable=True)))
            database = stack.enter_context(distant(server.url(server.new_database())))
            settings["database_url"] = database.url
        url, pipe = stack.enter_context(steady_callbacks.target())
        site = stack.enter_context(installation(**settings))
        if case.has_alert:
            site.command(*alert_command())
        process = stack.enter_context(site.node())
        count = case.per_second * case.period_s
        job = {
            "schedule": f"*/{case.period_s} * * * * *",
            "action": {"kind": "http", "url": url},
            "misfire": {"policy": case.policy},
        }
        site.request("/api/v1/holds", {"scope": "all"})  # an overloaded node stores jobs slowly
        site.store(job | {"name": f"busy-{number}"} for number in range(count))
        site.request("/api/v1/holds/1/release", {"missed": "skip"})
        time.sleep(-time.time() % case.period_s + SETTLE_S)
        yield process, pipe
        process.kill()  # a clean shutdown would wait for its backlog


def _take_calls(pipe: Connection, slots: range) -> int:
    """Return how many calls have arrived for these slots since the last question."""
    pipe.send(slots)
    return len(pipe.recv())


def sent_per_second(pipe: Connection) -> int:
    """Count calls by their arrival. An overloaded node sends them long after their slots."""
    any_slot = range(int(time.time()) - 600, int(time.time()) + 600)
    _take_calls(pipe, any_slot)
    time.sleep(COUNTED_S)
    return _take_calls(pipe, any_slot) // COUNTED_S


def recovery_s(case: Case, process: psutil.Process, pipe: Connection) -> int | None:
    """Suspend the node; return how long after that all slots run again. None = not in time."""
    time.sleep(-time.time() % case.period_s)
    process.suspend()
    time.sleep(PAUSE_S)
    process.resume()
    resumed_s = round(time.time())
    time.sleep(COUNTED_S + case.period_s + 1)  # the last slot's calls need time too
    slots = [slot for slot in range(resumed_s, resumed_s + COUNTED_S) if not slot % case.period_s]
    jobs = case.per_second * case.period_s
    incomplete = [slot for slot in slots if _take_calls(pipe, range(slot, slot + 1)) < jobs]
    if slots[-1] in incomplete:
        return None
    return incomplete[-1] + case.period_s - resumed_s if incomplete else 0


def find_capacity(*, postgres: bool) -> int:
    offered = FIRST_OFFER
    while True:
        with loaded_node(Case(offered, postgres=postgres)) as (_, pipe):
            sent = sent_per_second(pipe)
        if sent < 0.9 * offered:
            return sent
        offered *= 2


def report(
    *,
    postgres: bool,
    loads: Sequence[float] = LOADS,
    policies: Sequence[str] = POLICIES,
    periods: Sequence[int] = PERIODS_S,
    capacity: int = 0,
) -> None:
    """Print a line of JSON for each case."""
    capacity = capacity or find_capacity(postgres=postgres)
    for period_s, policy, load in itertools.product(periods, policies, loads):
        case = Case(round(load * capacity), policy, period_s, postgres=postgres)
        figures = {"capacity": capacity, "load": load, "policy": policy, "period_s": period_s}
        with loaded_node(case._replace(has_alert=True)) as (process, pipe):
            figures["sent_per_s"] = sent_per_second(pipe)
            if load < 1:
                figures["recovery_s"] = recovery_s(case, process, pipe)
        if load >= 1:
            with loaded_node(case) as (_, pipe):
                figures["without_alert"] = sent_per_second(pipe)
        print("overload", json.dumps(figures), flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--postgres", action="store_true", help="2 ms away")
    parser.add_argument("--loads", type=float, nargs="+", default=LOADS)
    parser.add_argument("--policies", choices=POLICIES, nargs="+", default=POLICIES)
    parser.add_argument("--periods", type=int, nargs="+", default=PERIODS_S)
    parser.add_argument("--capacity", type=int, default=0, help="calls per second, if known")
    report(**vars(parser.parse_args()))
