"""An application replicates the database that it shares with Everbell, as in the guide."""

import contextlib
import json
import re
import subprocess

import pytest

from everbell.domain.times import DAY_US
from everbell.ports.store import RunFilter
from everbell.stores.postgres import PostgresStore
from everbell.telemetry.clock import SystemClock
from support.processes.nodes import NodeProcess, until
from support.servers.postgres_server import PostgresServer, programs

pytestmark = [pytest.mark.e2e, pytest.mark.requires("postgres"), pytest.mark.timeout(240)]

VIA_ROOT = "WITH (publish_via_partition_root = true)"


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
    old.sql("INSERT INTO orders DEFAULT VALUES")

    def has_arrived():
        assert not re.findall("target relation .*", (new.directory / "log").read_text())
        return psql(new, "SELECT id FROM orders")

    until(has_arrived, 20, "the application's row")


def cancel_a_deferred_run(node, delay):
    requested = json.loads(node.cli("job", "run", "hello", "--at", delay, "--json"))
    node.cli("run", "cancel", requested["data"]["id"])


def test_doctor_and_a_starting_node_warn_only_about_a_publication_that_will_break(old, node):
    old.sql('CREATE PUBLICATION "Shop" FOR ALL TABLES')
    old.sql("CREATE PUBLICATION only_orders FOR TABLE orders")
    old.sql(f"CREATE PUBLICATION via_root FOR ALL TABLES {VIA_ROOT}")
    node.cli("credential", "grant", "1", "admin")

    node.start()

    until(lambda: "ALTER PUBLICATION" in node.log(), 3, "the warning")
    for text in (node.log(), node.cli("doctor", check=False), str(node.call("GET", "/doctor"))):
        assert re.findall(r"ALTER PUBLICATION \W*(\w+)", text) == ["Shop"], text


def test_a_move_works_after_the_statements_of_doctor(old, new, node):
    old.sql('CREATE PUBLICATION "Shop" FOR ALL TABLES')
    subscribe(new, old)
    on_publisher, on_subscriber = re.findall("`(ALTER .*?)`", node.cli("doctor", check=False))
    old.sql(on_publisher)
    new.sql(on_subscriber.replace("NAME", "copy"))
    cancel_a_deferred_run(node, "5d")  # the subscriber lacks the partitions of that day
    node.start()
    node.cli("job", "run", "hello", "--wait")
    node.stop()
    assert_an_order_arrives(old, new)
    assert psql(new, "SELECT count(*) FROM everbell.ended_runs") == "2"

    new.sql("DROP SUBSCRIPTION copy")
    new.sql("DROP SCHEMA everbell CASCADE")
    psql(new, run("pg_dump", old, "--schema=everbell"))
    config = node.directory / "everbell.toml"
    config.write_text(config.read_text().replace(old.url(), new.url()))
    node.start()

    node.cli("job", "create", "second", "--", "echo", "moved")
    assert "moved" in node.cli("job", "run", "second", "--wait")
    assert psql(new, "SELECT count(*) FROM everbell.ledger") == "3"
    token = "SELECT last_value FROM everbell.fence"
    assert int(psql(new, token)) > int(psql(old, token))


async def test_a_day_that_already_has_history_does_not_stop_the_subscriber(old, new, node):
    old.sql(f'CREATE PUBLICATION "Shop" FOR ALL TABLES {VIA_ROOT}')
    subscribe(new, old)
    cancel_a_deferred_run(node, "10d")
    store = await PostgresStore.open(old.url())

    try:
        await store._days.sweep()
        await store._days.ahead(days=11)

        assert_an_order_arrives(old, new)
        await store.purge(SystemClock().now_us() + 12 * DAY_US, 9)
        assert await store.list_runs(RunFilter(), 9) == []
    finally:
        await store.close()
