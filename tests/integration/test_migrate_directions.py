"""Moves between a file, rqlite and PostgreSQL, in every direction."""

import contextlib
import itertools

import apsw
import pytest

from everbell.bootstrap.migration import open_sides
from everbell.bootstrap.storage import open_store
from everbell.config.loader import load_settings
from everbell.domain.audit import AuditEntry
from everbell.domain.errors import ConfigError, ConflictError, StoreCorrupt, StoreError
from everbell.ports.store import JobFilter, RunFilter
from everbell.stores.rqlite import Client
from everbell.stores.sqlite.snapshot import SqliteSnapshot
from everbell.telemetry.clock import SystemClock
from everbell.usecases.database.migration import move
from support.callers.cli import everbell
from support.contracts import making
from support.contracts.making import NOW
from support.databases.moving import DAY, PAGE, fill, nothing, store_contents
from support.servers.rqlite_cluster import RqliteCluster

pytestmark = [pytest.mark.timeout(180)]
FIRST = "sqlite:///everbell.db"


class Interrupted(Exception):
    """The command ends here."""


class Databases:
    """An installation in the file FIRST, and empty databases to move it to."""

    def __init__(self, home, postgres):
        self.home, self.postgres = home, postgres
        self.clusters = []
        self.numbers = itertools.count()

    def new(self, kind):
        if kind == "postgres":
            return self.postgres.url(self.postgres.new_database())
        if kind == "rqlite":
            self.clusters.append(RqliteCluster())
            return self.clusters[-1].url
        return f"sqlite:///{next(self.numbers)}.db"

    def settings(self, url):
        given = {"database.url": url, "database.busy_timeout": "60"}
        return load_settings(None, {}, given, cwd=self.home)

    @contextlib.asynccontextmanager
    async def store(self, url):
        store = await open_store(self.settings(url).settings, self.home)
        try:
            yield store
        finally:
            await store.close()

    async def add_job(self, url, name):
        async with self.store(url) as store:
            await store.add_jobs([making.new_job(name)], NOW)

    async def names(self, url):
        async with self.store(url) as store:
            return {job.name for job in (await store.list_jobs(JobFilter(), PAGE))[0]}

    async def move(self, old, new, step="", before=None):
        """Move; in front of ``step``, call ``before`` or end."""
        async with open_sides(self.settings(old), old, new) as (source, target):
            if step:
                side = source if step == "leave" else target
                real = getattr(side, step)

                async def other(*given):
                    if before is None:
                        raise Interrupted
                    await before()
                    return await real(*given)

                setattr(side, step, other)
            await move(source, target, SystemClock(), str(next(self.numbers)), nothing)

    async def filled(self, kind):
        url = self.new(kind)
        await self.move(FIRST, url)
        return url


@pytest.fixture
async def databases(tmp_path, postgres_server):
    await fill(tmp_path / "everbell.db")
    with contextlib.closing(apsw.Connection(str(tmp_path / "everbell.db"))) as db:
        db.execute("UPDATE nodes SET lease_until_us = 1")
        # PostgreSQL can't store the NUL in these.
        db.execute("UPDATE runs SET error = 'Ä' WHERE error <> ''")
    made = Databases(tmp_path, postgres_server)
    yield made
    for cluster in made.clusters:
        cluster.close()


async def test_the_remaining_history_of_a_deleted_job_stays_on_postgres(databases):
    old = databases.new("postgres")
    new = databases.new("file")
    await databases.move(FIRST, old)
    async with databases.store(old) as store:
        [job] = await store.add_jobs([making.new_job("deleted")], NOW)
        await store.finish([making.end(await making.claimed(store, job))], NOW)
        await store.delete_job(job.id, defers_history=True)

    await databases.move(old, new)

    async with databases.store(new) as store:
        assert await store.list_runs(RunFilter(job_id=job.id), 1) == []


async def test_everything_arrives_in_every_direction(databases):
    async with databases.store(FIRST) as store:
        [last] = await store.add_jobs([making.new_job("deleted")], NOW)
        taken = await making.claimed(store, last)
        await store.finish([making.end(taken)], NOW)
        await store.delete_job(last.id)
        before = await store_contents(store)
    old = FIRST
    for kind in ("rqlite", "postgres", "file", "postgres", "rqlite", "file"):
        new = databases.new(kind)
        await databases.move(old, new)
        with pytest.raises(ConfigError, match="was moved to"):
            await databases.names(old)
        with pytest.raises(ConflictError, match="still contains the data that was moved"):
            await databases.move(new, old)
        async with databases.store(new) as store:
            assert await store_contents(store) == before, kind
        old = new
    assert (databases.home / old.removeprefix("sqlite:///")).stat().st_mode & 0o077 == 0
    assert list(databases.home.glob(".*")) == []
    async with databases.store(old) as store:
        entry = AuditEntry(at_us=NOW, who="me", what="make", kind="job")
        [job] = await store.audited(entry).add_jobs([making.new_job("new")], NOW)
        assert job.id == last.id + 1
        assert (await making.claimed(store, job)).token > taken.token


@pytest.mark.parametrize("kinds", [("postgres", "rqlite"), ("rqlite", "file")], ids="-".join)
async def test_nodes_can_never_use_both_databases_of_an_interrupted_move(databases, kinds):
    old, new = await databases.filled(kinds[0]), databases.new(kinds[1])
    for step in ("fill", "commit", "leave"):
        with pytest.raises(Interrupted):
            await databases.move(old, new, step)
        await databases.add_job(old, step)
    with pytest.raises(ConfigError, match="unfinished move"):
        await databases.names(new)
    with pytest.raises(ConflictError, match="unfinished move"):
        await databases.move(new, databases.new("file"))
    with pytest.raises(Interrupted):
        await databases.move(old, new, "done")
    for url in (old, new):
        with pytest.raises(ConfigError):
            await databases.names(url)
    await databases.move(old, new)
    await databases.add_job(new, "done")
    await databases.move(old, new)
    assert await databases.names(new) >= {"fill", "commit", "leave", "done"}


async def test_the_copy_of_an_abandoned_move_stays_locked(databases):
    abandoned = databases.new("file")
    with pytest.raises(Interrupted):
        await databases.move(FIRST, abandoned, "leave")
    await databases.filled("file")
    with pytest.raises(ConflictError, match="was already moved"):
        await databases.move(FIRST, abandoned)


@pytest.mark.parametrize("kind", ["postgres", "rqlite"])
async def test_a_running_node_prevents_the_move_and_a_suspended_one_stays_out(databases, kind):
    old, new = await databases.filled(kind), databases.new("file")
    alive = making.node("n3", lease=SystemClock().now_us() + DAY)
    async with databases.store(old) as store:
        [job] = await store.add_jobs([making.new_job("due")], NOW)
        await store.heartbeat(alive)
        with pytest.raises(ConflictError, match="is in use by"):
            await databases.move(old, new)
        await store.leave("n3", NOW)
        await databases.move(old, new)
        with pytest.raises(StoreError, match="was moved"):
            await store.heartbeat(making.node("n2", lease=alive.lease_until_us))
        with pytest.raises(StoreError, match="was moved"):
            await making.claimed(store, job)
        with pytest.raises(StoreError, match="was moved"):
            await store.add_jobs([making.new_job("lost")], NOW)


async def test_a_change_of_a_cluster_during_its_move_is_not_lost(databases):
    old, new = await databases.filled("rqlite"), databases.new("file")
    with pytest.raises(ConflictError, match="was changed during the move"):
        await databases.move(old, new, "leave", lambda: databases.add_job(old, "meanwhile"))
    await databases.move(old, new)
    assert "meanwhile" in await databases.names(new)


async def test_the_jobs_of_a_cluster_are_not_overwritten(databases):
    new = databases.new("rqlite")

    async def use():
        store = await databases.clusters[0].open_store(60)
        await making.add_job(store)
        await store.close()

    with pytest.raises(ConflictError, match="was changed during the move"):
        await databases.move(FIRST, new, "fill", use)
    with pytest.raises(ConflictError, match="is not empty"):
        await databases.move(FIRST, new)
    assert len(await databases.names(new)) == 1


async def test_a_damaged_copy_is_noticed(databases, monkeypatch):
    old, new = await databases.filled("postgres"), databases.new("rqlite")
    upload, put = Client.upload, SqliteSnapshot.put

    def lose_a_run(self, table, rows):
        put(self, table, rows[1:] if table == "runs" else rows)

    monkeypatch.setattr(
        Client, "upload", lambda self, data: upload(self, data.replace(b"the disk", b"the desk"))
    )
    with pytest.raises(StoreCorrupt, match="the copy of drains is different"):
        await databases.move(old, new)
    monkeypatch.setattr(SqliteSnapshot, "put", lose_a_run)
    with pytest.raises(StoreCorrupt, match="the copy of runs is different"):
        await databases.move(old, new)
    await databases.add_job(old, "still in use")


async def test_a_cluster_receives_a_large_history_in_small_requests(databases, monkeypatch):
    with contextlib.closing(apsw.Connection(str(databases.home / "everbell.db"))) as db:
        chunk = "INSERT INTO output VALUES (1, 1, '', 1, ?, 'out', 1, randomblob(?))"
        db.executemany(chunk, enumerate([0, *[100_000] * 10]))
        db.execute("UPDATE runs SET error = ?, reason = ?", ("a\0b", "x'41'"))
    sizes = []
    for name in ("upload", "execute"):

        def measured(self, data, real=getattr(Client, name)):
            sizes.append(len(data if isinstance(data, bytes) else str(data)))
            return real(self, data)

        monkeypatch.setattr(Client, name, measured)
    await databases.filled("rqlite")
    assert max(sizes) < 500_000


async def test_statistics_are_left_behind_and_the_advised_url_is_whole(databases, tmp_path):
    with contextlib.closing(apsw.Connection(str(tmp_path / "everbell.db"))) as db:
        db.execute("ANALYZE; UPDATE projects SET description = char(0) WHERE id = 1")
    url = databases.new("postgres") + "?sslmode=disable"
    done = everbell(tmp_path, {}, "migrate", "--to", f"{url}&password=hidden")
    assert done.returncode == 0, done.stderr
    assert f'database.url = "{url}&password=***"' in done.stderr
    assert "in 1 text\n" in done.stderr


async def test_an_edit_in_a_moved_cluster_says_that_it_was_moved(databases):
    old = await databases.filled("rqlite")
    async with databases.store(old) as store:
        job = await making.add_job(store, "edited")
        await databases.move(old, databases.new("file"))
        with pytest.raises(StoreError, match="was moved"):
            await store.change_job(job, job.version, NOW)
