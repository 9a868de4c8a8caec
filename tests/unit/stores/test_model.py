"""Random operations: SQLite answers as the oracle in memory does."""

import pytest
from hypothesis import settings

from everbell.ports.store import Store
from everbell.stores.sqlite import SqliteStore
from support.contracts.model import Model, OracleOfSqlite
from support.effort import EFFORT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300 * EFFORT)]


class SqliteModel(Model):
    """The default engine, without its threads."""

    oracle = OracleOfSqlite

    def open(self) -> Store:
        store: Store = SqliteStore.in_memory()
        return store


TestModel = SqliteModel.TestCase
TestModel.settings = settings(max_examples=30 * EFFORT, stateful_step_count=50, deadline=None)
