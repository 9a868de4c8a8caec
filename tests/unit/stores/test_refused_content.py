"""Each store tells refused content from an outage, a full disk and missing rights."""

import apsw
import asyncpg
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from everbell.config.addresses import rqlite_address
from everbell.domain.errors import ContentRefused, EverbellError, StoreUnavailable
from everbell.stores.postgres.errors import translate
from everbell.stores.rqlite import Client
from everbell.stores.sqlite.errors import translated
from everbell.system import SystemClock, SystemEntropy


@pytest.mark.parametrize(
    ("fields", "is_content"),
    [
        ({"C": "22003"}, True),  # a number out of range
        ({"C": "22021"}, True),  # an invalid byte
        ({"C": "22P05"}, True),  # a character that the encoding lacks
        ({"C": "54000", "F": "indextuple.c"}, True),
        ({"C": "54000", "F": "varsup.c"}, False),  # out of transaction ids
        ({"C": "53100"}, False),  # a full disk
        ({"C": "42501"}, False),  # missing rights
        ({"C": "25006"}, False),  # a standby
        ({"C": "57P01"}, False),  # a shutdown
    ],
)
def test_postgres(fields, is_content):
    error = translate(asyncpg.PostgresError.new({"M": "text", **fields}), "db", unknown=False)
    assert isinstance(error, ContentRefused) == is_content
    assert isinstance(error, StoreUnavailable) != is_content


@pytest.mark.parametrize(
    ("preparation", "value", "is_content"),
    [
        ("", "'[99999999999999999999]' ->> 0", True),
        ("", "length(zeroblob(2000000000) || 'x')", True),
        ("PRAGMA max_page_count = 2", "1", False),
        ("PRAGMA query_only = true", "1", False),
    ],
)
def test_sqlite(preparation, value, is_content):
    db = apsw.Connection(":memory:")
    db.execute(f"CREATE TABLE t (number INTEGER, data BLOB) STRICT; {preparation}").fetchall()
    with pytest.raises(EverbellError) as raised, translated("db"):
        db.execute(f"INSERT INTO t VALUES ({value}, zeroblob(100000))")
    db.close()
    assert isinstance(raised.value, ContentRefused) == is_content
    assert isinstance(raised.value, StoreUnavailable) != is_content


@pytest.mark.parametrize(("status", "is_content"), [(413, True), (503, False)])
async def test_rqlite(status, is_content):
    async def answer(_):
        return web.Response(status=status)

    async with RawTestServer(answer) as server:
        address = rqlite_address(f"rqlite://127.0.0.1:{server.port}")
        client = Client(address, SystemClock(), SystemEntropy(), patience_s=0)
        with pytest.raises(StoreUnavailable) as raised:  # so that no other service stops
            await client.execute([["DELETE FROM t"]])
        await client.close()
    assert isinstance(raised.value, ContentRefused) == is_content


@pytest.mark.parametrize(
    ("state", "is_damage"),
    [("42P01", True), ("42703", True), ("XX001", True), ("XX000", False), ("P0001", False)],
)
def test_postgres_advises_a_restore_only_for_damage(state, is_damage):
    error = asyncpg.PostgresError.new({"C": state, "M": "refused"})

    assert ("restore" in translate(error, "here", unknown=False).hint) == is_damage
