"""Work that the store leaves out: output without a text, and the pages of a closed file."""

from contextlib import closing

import apsw
import pytest

from everbell.domain.errors import StoreCorrupt
from everbell.ports.store import RunFilter
from everbell.stores.sqlite import SqliteStore
from support.contracts.history import chunk
from support.contracts.making import add_job, claimed


async def test_a_search_leaves_out_plain_output_without_the_text():
    store = SqliteStore.in_memory()
    key = (await claimed(store, await add_job(store))).key
    await store.append_output([chunk(key, 0, b"disk\n"), chunk(key, 5, b"full")])

    found = await store.list_runs(RunFilter(may_have_printed="disk full"), 10)

    await store.close()
    assert found == []


@pytest.fixture
async def damaged(tmp_path):
    """Return a properly closed file with a damaged page that no command reads."""
    path = tmp_path / "everbell.db"
    await (await SqliteStore.open(path)).close()
    with closing(apsw.Connection(str(path))) as db:
        page = db.execute("SELECT rootpage FROM sqlite_schema WHERE name = 'output'").get
        size = db.pragma("page_size")
    content = bytearray(path.read_bytes())
    content[(page - 1) * size : page * size] = b"\xa5" * size
    path.write_bytes(content)
    return path


async def test_a_command_does_not_read_all_of_a_closed_file(damaged):
    store = await SqliteStore.open(damaged, trusts_clean_close=True)

    job = await add_job(store)

    await store.close()
    assert job.id == 1


async def test_a_command_checks_the_file_after_a_crash(damaged):
    damaged.with_name("everbell.db-wal").touch()

    with pytest.raises(StoreCorrupt):
        await SqliteStore.open(damaged, trusts_clean_close=True)


async def test_a_node_always_checks_the_file(damaged):
    with pytest.raises(StoreCorrupt):
        await SqliteStore.open(damaged)
