"""``everbell restore`` marks the backup's nodes, so that ``why`` claims no outage after them."""

import asyncio
import json
from contextlib import closing

import pytest

from everbell.domain.stored_sentences import FROM_BEFORE_RESTORE
from everbell.stores.postgres import PostgresStore
from everbell.stores.sqlite import SqliteStore
from support.callers.cli import everbell
from support.contracts.making import node
from support.servers.rqlite_cluster import RqliteCluster


def run(directory, env, command):
    done = everbell(directory, env, *command.split())
    assert done.returncode == 0, done.stderr


def with_store(opening, use):
    async def call():
        store = await opening
        try:
            return await use(store)
        finally:
            await store.close()

    return asyncio.run(call())


def add_node(opening):
    with_store(opening, lambda store: store.heartbeat(node(started_us=1, heartbeat_us=1, lease=1)))


def reasons(opening):
    return [row.reason for row in with_store(opening, lambda store: store.list_nodes())]


@pytest.fixture
def backup(tmp_path):
    run(tmp_path, {}, "init")
    add_node(SqliteStore.open(tmp_path / "everbell.db"))
    run(tmp_path, {}, "backup saved.db")
    return "saved.db"


def test_on_sqlite(tmp_path, backup):
    run(tmp_path, {}, f"restore {backup} --yes")

    assert reasons(SqliteStore.open(tmp_path / "everbell.db")) == [FROM_BEFORE_RESTORE]


@pytest.mark.requires("rqlite")
def test_on_rqlite(tmp_path, backup):
    with closing(RqliteCluster()) as cluster:
        run(tmp_path, {"EVERBELL_DATABASE_URL": cluster.url}, f"restore {backup} --yes")

        response = json.loads(cluster.nodes[0].ask("/db/query", ["SELECT reason FROM nodes"]))
        assert response["results"][0]["values"] == [[FROM_BEFORE_RESTORE]]


def test_on_postgres(tmp_path, postgres_server):
    url = postgres_server.url(postgres_server.new_database())
    env = {"EVERBELL_DATABASE_URL": url}
    run(tmp_path, env, "init")
    add_node(PostgresStore.open(url))

    run(tmp_path, env, "restore --after-pg-restore --yes")

    assert reasons(PostgresStore.open(url)) == [FROM_BEFORE_RESTORE]
