"""What outages and overload do to the callbacks of one node with default settings.

Each part has a new installation, with a default alert in each project:

normal   a fifth of the callbacks, without an outage
small    1,000 callbacks to a service that is down, beside a healthy job
large    all callbacks to that service
hanging  100 healthy customers beside 30 destinations that hang, all in one project
tenants  the same, with a project for each customer and destination
starved  900 HTTPS calls on an eighth of a core
slow     900 calls to one service that takes 20 seconds
refused  40 calls to each of several receivers that respond with 429, also from two nodes
overload 0.7, 2 and 5 times the callbacks that a node can send, and a pause
machines the writes for 300 callbacks to a service that is down, from one machine and from two
"""

import argparse
import asyncio
import contextlib
import json
from collections.abc import Iterator
from functools import partial

from bench.outage import backlog, machines, neighbours, overload, refusals
from bench.shared.default_alert import alert_command
from bench.shared.distance import distant
from bench.shared.installation import Installation, installation
from support.servers.postgres_server import PostgresServer

PARTS = (
    "normal",
    "small",
    "large",
    "hanging",
    "tenants",
    "starved",
    "slow",
    "refused",
    "overload",
    "machines",
)


@contextlib.contextmanager
def new_site(*, postgres: bool) -> Iterator[Installation]:
    with contextlib.ExitStack() as stack:
        settings = {}
        if postgres:
            server = stack.enter_context(contextlib.closing(PostgresServer(durable=True)))
            database = stack.enter_context(distant(server.url(server.new_database())))
            settings["database_url"] = database.url
        site = stack.enter_context(installation(**settings))
        site.command(*alert_command())
        yield site


def report_machines() -> None:
    for hosts in (("one", "one"), ("one", "two")):
        with contextlib.closing(PostgresServer()) as server:
            url = server.url(server.new_database())
            with installation(database_url=url) as site:
                counts = machines.row_updates(site, url, hosts)
        print("machines", len(set(hosts)), json.dumps(counts), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=100_000)
    parser.add_argument("--postgres", action="store_true", help="2 ms away")
    parser.add_argument("--one-time", action="store_true", help="a job for each run")
    parser.add_argument("--only", choices=PARTS, nargs="+", default=PARTS)
    options = parser.parse_args()
    one_service = partial(backlog.measure, one_time=options.one_time)
    hanging = partial(neighbours.beside_hanging, one_time=options.one_time)
    measurements = {
        "normal": partial(one_service, count=options.runs // 5, fails=False),
        "small": partial(one_service, count=1000, fails=True),
        "large": partial(one_service, count=options.runs, fails=True),
        "hanging": partial(hanging, has_many_projects=False),
        "tenants": partial(hanging, has_many_projects=True),
        "starved": neighbours.starved,
        "slow": neighbours.slow,
    }
    for part in options.only:
        if part == "refused":
            asyncio.run(refusals.report(postgres=options.postgres))
            continue
        if part == "machines":
            report_machines()
            continue
        if part == "overload":
            overload.report(postgres=options.postgres)
            continue
        with new_site(postgres=options.postgres) as site:
            print(part, json.dumps(asyncio.run(measurements[part](site))), flush=True)


if __name__ == "__main__":
    main()
