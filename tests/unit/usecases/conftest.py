"""The use cases over a real store in memory, with a clock and chance that tests control."""

import hashlib

import pytest

from everbell.config.schema import Settings
from everbell.stores.sqlite import SqliteStore
from everbell.usecases.context import Services

T0 = 1_770_000_000_000_000


class Ports:
    """Clock, chance and hints in one."""

    def __init__(self):
        self.us = T0
        self.count = 0
        self.changes = []

    def now_us(self):
        return self.us

    def monotonic(self):
        return self.us / 1e6

    async def sleep(self, seconds):
        self.us += int(seconds * 1e6)

    def token_bytes(self, length):
        self.count += 1
        return hashlib.shake_128(str(self.count).encode()).digest(length)

    def changed(self, change):
        self.changes.append(change)


@pytest.fixture
async def services():
    ports = Ports()
    store = SqliteStore.in_memory()
    yield Services(
        store=store,
        clock=ports,
        entropy=ports,
        settings=Settings(),
        secret_key=b"k" * 32,
        checks={"http": lambda action: None},
        signals=ports,
    )
    await store.close()
