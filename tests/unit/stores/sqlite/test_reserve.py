"""The space that an SQLite database keeps for a full disk."""

import asyncio
from contextlib import closing

import pytest

from everbell.domain.run import RunKey
from everbell.stores.sqlite import SqliteStore
from everbell.stores.sqlite.reserve import DROPPED_OUTPUT, LOG_BYTES, RECORDS_BYTES
from support.contracts.history import chunk
from support.contracts.making import add_job, claimed, end, hold
from support.processes.nodes import until
from support.proof.disk import Disk

needs_root = pytest.mark.requires("root")
MANY_RUNS = 1000
"""The log alone holds about 700."""


class FullDisk:
    """A database with a job and a reserve. As with a runaway job, no free space stays free."""

    def __init__(self, disk, path, store, job):
        self.disk = disk
        self.path = path
        self.store = store
        self.job = job

    async def run(self, output=b"") -> RunKey:
        """Store a whole run."""
        self.disk.fill()
        run = await claimed(self.store, self.job)
        if output:
            await self.store.append_output([chunk(run.key, 0, output)])
        [answer] = await self.store.finish([end(run)], run.key.slot_us)
        assert answer.outcome == "stored"
        return run.key

    async def output_of(self, key):
        return b"".join(piece.data for piece in await self.store.read_output(key, 1, 0, 1 << 30))


@pytest.fixture
async def full(tmp_path):
    with closing(Disk(tmp_path / "disk", megabytes=70)) as disk:
        path = tmp_path / "disk/everbell.db"
        store = await SqliteStore.open(path)
        full = FullDisk(disk, path, store, await add_job(store))
        await store.keep_reserve()
        disk.fill()
        await store.keep_reserve()
        yield full
        await full.store.close()


async def place_hold(path):
    """Make a change after which a command empties the log."""
    command = await SqliteStore.open(path)
    await command.add_hold(hold("job", 99))
    await command.close()


async def test_the_reserve_does_not_make_the_files_longer(sqlite_file):
    store = await SqliteStore.open(sqlite_file)
    log = sqlite_file.with_name("everbell.db-wal")
    database_bytes = sqlite_file.stat().st_size
    log_bytes = log.stat().st_size

    await store.keep_reserve()

    assert sqlite_file.stat().st_size == database_bytes
    assert log.stat().st_size == log_bytes
    assert log.stat().st_blocks * 512 >= LOG_BYTES
    await store.close()


async def test_a_command_that_empties_the_log_leaves_the_reserve(sqlite_file):
    store = await SqliteStore.open(sqlite_file)
    await store.keep_reserve()

    await place_hold(sqlite_file)

    log = sqlite_file.with_name("everbell.db-wal").stat()
    database = sqlite_file.stat()
    await store.close()
    assert log.st_size == 0
    assert log.st_blocks * 512 >= LOG_BYTES
    assert database.st_blocks * 512 >= database.st_size + RECORDS_BYTES


@needs_root
async def test_runs_are_stored_beyond_the_size_of_the_log(full):
    for _ in range(MANY_RUNS):
        await full.run()


@needs_root
async def test_much_output_is_dropped_and_leaves_room_for_runs(full):
    keys = [await full.run(b"x" * 1_000_000) for _ in range(40)]

    assert await full.output_of(keys[0]) == b"x" * 1_000_000
    assert await full.output_of(keys[-1]) == DROPPED_OUTPUT


@needs_root
async def test_output_is_stored_again_when_there_is_space(full):
    for _ in range(5):
        key = await full.run(b"x" * 1_000_000)
    full.disk.free()

    await full.store.append_output([chunk(key, 1_000_000, b"done")])

    assert await full.output_of(key) == DROPPED_OUTPUT + b"done"


@needs_root
async def test_a_command_on_a_full_disk_keeps_the_log_and_its_space(full):
    await place_hold(full.path)

    assert full.path.with_name("everbell.db-wal").stat().st_size > 0
    await full.run()


@needs_root
async def test_the_node_empties_the_log_for_a_command_when_there_is_space_again(full):
    await place_hold(full.path)
    log = full.path.with_name("everbell.db-wal")

    full.disk.resize(megabytes=300)
    await full.store.keep_reserve()

    await asyncio.to_thread(until, lambda: not log.stat().st_size, 5, "the log is empty")


@needs_root
async def test_a_clean_close_leaves_no_log_that_could_damage_a_copied_backup(full):
    await full.store.close()

    assert not full.path.with_name("everbell.db-wal").exists()
