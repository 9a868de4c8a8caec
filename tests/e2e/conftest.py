"""Fixtures of the real-process tests."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from support.processes import nodes
from support.proof.cluster import Proof
from support.servers.browser import chromium
from support.servers.postgres_server import PostgresServer


@pytest.fixture
def new_node(tmp_path: Path) -> Iterator[Callable[..., nodes.NodeProcess]]:
    """Make nodes that are stopped when the test ends."""
    made: list[nodes.NodeProcess] = []

    def make(name: str = "node", **options: object) -> nodes.NodeProcess:
        node = nodes.NodeProcess(tmp_path / name, **options)
        made.append(node)
        return node

    yield make
    for node in made:
        node.close()


@pytest.fixture(scope="module")
def browser():
    """Start one browser for all tests of a file, with an empty profile."""
    with chromium() as found:
        yield found


@pytest.fixture
def proof(postgres_server: PostgresServer, tmp_path: Path) -> Iterator[Proof]:
    """A cluster of real nodes with a separate database, checked from outside."""
    made = Proof(tmp_path / "cluster", postgres_server.url(postgres_server.new_database()))
    yield made
    made.close()
