"""An application replicates the database that it shares with Everbell, as in the guide.

`old` is the publishing server, with the application's table `orders`; `new` is the subscriber.
Everbell creates partitions for each day, 7 days ahead. Replication doesn't create tables, so a
subscriber stops at a new partition, unless its rows are published under the parent table's name.
"""

import contextlib
import json
import re
import subprocess

import pytest

from everbell.domain.times import DAY_US
from everbell.ports.store import RunFilter
from everbell.stores.postgres import PostgresStore
from everbell.system import SystemClock
from support.processes.nodes import NodeProcess, until
from support.servers.postgres_server import PostgresServer, programs

pytestmark = [pytest.mark.e2e, pytest.mark.requires("postgres"), pytest.mark.timeout(240)]

VIA_ROOT = "WITH (publish_via_partition_root = true)"
ROW_LIMIT = 9
"""More runs than a test has."""


def run(program, server, *words, stdin=""):
    command = [programs() / program, "-d", server.url(), *words]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def psql(server, text):
    return run("psql", server, "-XqAt", "-v", "ON_ERROR_STOP=1", stdin=text)


@pytest.fixture
def old():
    settings = ["wal_level=logical", "synchronous_commit=on"]
    with contextlib.closing(PostgresServer(settings=settings)) as server:
        server.sql("CREATE TABLE orders (id serial PRIMARY KEY)")
        yield server


@pytest.fixture
def new():
    with contextlib.closing(PostgresServer(settings=["wal_retrieve_retry_interval=50"])) as server:
        yield server


@pytest.fixture
def node(old, tmp_path):
    """A node on the old server, not started, with the job `hello`."""
    config = f'[database]\nurl = "{old.url()}"\n'
    with contextlib.closing(NodeProcess(tmp_path, config)) as process:
        process.cli("job", "create", "hello", "--", "echo", "hi")
        yield process


def subscribe(new, old):
    psql(new, run("pg_dump", old, "--schema-only", "--no-publications"))
    new.sql(f"CREATE SUBSCRIPTION copy CONNECTION '{old.url()}' PUBLICATION \"Shop\"")
    is_ready = "SELECT bool_and(srsubstate IN ('s', 'r')) FROM pg_subscription_rel"
    until(lambda: psql(new, is_ready) == "t", 60, "the first copy")


def assert_an_order_arrives(old, new):
    """Check that replication still works, and that the subscriber has missed no table."""
    old.sql("INSERT INTO orders DEFAULT VALUES")

    def has_arrived():
        missing_tables = re.findall("target relation .*", (new.directory / "log").read_text())
        assert missing_tables == []
        return psql(new, "SELECT id FROM orders")

    until(has_arrived, 20, "the application's row")


def cancel_a_deferred_run(node, *, in_days):
    """Leave an ended run in the history of a future day."""
    requested = json.loads(node.cli("job", "run", "hello", "--at", f"{in_days}d", "--json"))
    node.cli("run", "cancel", requested["data"]["id"])


def switch_to_the_subscriber(node, old, new):
    """Replace the subscriber's copy of Everbell's schema by a dump, and configure the node."""
    new.sql("DROP SUBSCRIPTION copy")
    new.sql("DROP SCHEMA everbell CASCADE")
    psql(new, run("pg_dump", old, "--schema=everbell"))
    config = node.directory / "everbell.toml"
    config.write_text(config.read_text().replace(old.url(), new.url()))


def last_fencing_token(server):
    """Return the number of the latest claim of a run. Each claim must get a higher one."""
    return int(psql(server, "SELECT last_value FROM everbell.fence"))


def publications_to_fix(text):
    return re.findall(r"ALTER PUBLICATION \W*(\w+)", text)


def test_doctor_and_a_starting_node_warn_only_about_a_publication_that_will_break(old, node):
    old.sql('CREATE PUBLICATION "Shop" FOR ALL TABLES')
    old.sql("CREATE PUBLICATION only_orders FOR TABLE orders")
    old.sql(f"CREATE PUBLICATION via_root FOR ALL TABLES {VIA_ROOT}")
    node.cli("credential", "grant", "1", "admin")

    node.start()

    until(lambda: "ALTER PUBLICATION" in node.log(), 3, "the warning")
    log = node.log()
    doctor_output = node.cli("doctor", check=False)
    doctor_response = str(node.call("GET", "/doctor"))
    assert publications_to_fix(log) == ["Shop"], log
    assert publications_to_fix(doctor_output) == ["Shop"], doctor_output
    assert publications_to_fix(doctor_response) == ["Shop"], doctor_response


@pytest.mark.deep
def test_after_the_statements_of_doctor_a_subscriber_keeps_up_and_can_take_over(old, new, node):
    # The publication lacks the option, and doctor prints one statement for each server.
    old.sql('CREATE PUBLICATION "Shop" FOR ALL TABLES')
    subscribe(new, old)
    on_publisher, on_subscriber = re.findall("`(ALTER .*?)`", node.cli("doctor", check=False))
    old.sql(on_publisher)
    new.sql(on_subscriber.replace("NAME", "copy"))

    # Two runs end. The subscriber lacks the partitions for the day of the first.
    cancel_a_deferred_run(node, in_days=5)
    node.start()
    node.cli("job", "run", "hello", "--wait")
    node.stop()

    # The subscriber has received both runs, and still receives the application's rows.
    assert_an_order_arrives(old, new)
    assert psql(new, "SELECT count(*) FROM everbell.ended_runs") == "2"

    # After the switch, a third run joins those two, and the fencing tokens continue to rise.
    switch_to_the_subscriber(node, old, new)
    node.start()
    node.cli("job", "create", "second", "--", "echo", "moved")
    assert "moved" in node.cli("job", "run", "second", "--wait")
    assert psql(new, "SELECT count(*) FROM everbell.ledger") == "3"
    assert last_fencing_token(new) > last_fencing_token(old)


async def test_a_day_that_already_has_history_does_not_stop_the_subscriber(old, new, node):
    # Day 10 is too far ahead to have its own partitions, but it already has an ended run.
    old.sql(f'CREATE PUBLICATION "Shop" FOR ALL TABLES {VIA_ROOT}')
    subscribe(new, old)
    cancel_a_deferred_run(node, in_days=10)
    store = await PostgresStore.open(old.url())

    try:
        # Do a node's upkeep: move ended runs into the history, then prepare the days up to 11.
        await store._days.sweep()
        await store._days.ahead(days=11)
        assert_an_order_arrives(old, new)

        # The run of day 10 can still be purged.
        day_12_us = SystemClock().now_us() + 12 * DAY_US
        await store.purge(day_12_us, ROW_LIMIT)
        assert await store.list_runs(RunFilter(), ROW_LIMIT) == []
    finally:
        await store.close()
