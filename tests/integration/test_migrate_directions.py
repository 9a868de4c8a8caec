"""Moves between a SQLite file, an rqlite cluster and PostgreSQL, in every direction.

Each test begins with the file FIRST, which `fill` has given a bit of everything. A move has four
steps: "fill" copies the rows to the new database, "commit" marks that copy as complete, "leave"
marks the old database as moved, and "done" opens the new one to nodes.
"""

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
from everbell.system import SystemClock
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


def insert_before(side, step, action):
    """Make one side of a move await ``action()`` before it does a step."""
    real_step = getattr(side, step)

    async def action_and_step(*arguments):
        await action()
        return await real_step(*arguments)

    setattr(side, step, action_and_step)


class Databases:
    """Creates databases, and uses them by their URLs as a node would."""

    def __init__(self, home, postgres):
        self.home, self.postgres = home, postgres
        self.clusters = []
        self.numbers = itertools.count()

    def empty(self, kind):
        """Return the URL of a new database."""
        if kind == "postgres":
            return self.postgres.url(self.postgres.new_database())
        if kind == "rqlite":
            self.clusters.append(RqliteCluster())
            return self.clusters[-1].url
        return f"sqlite:///{next(self.numbers)}.db"

    async def filled(self, kind):
        """Move FIRST to a new database, and return its URL."""
        url = self.empty(kind)
        await self.move(FIRST, url)
        return url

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

    def first_file(self):
        """Open FIRST for plain SQL."""
        return contextlib.closing(apsw.Connection(str(self.home / "everbell.db")))

    async def add_job(self, url, name):
        async with self.store(url) as store:
            await store.add_jobs([making.new_job(name)], NOW)

    async def job_names(self, url):
        async with self.store(url) as store:
            jobs, _ = await store.list_jobs(JobFilter(), PAGE)
        return {job.name for job in jobs}

    async def move(self, old, new, *, before="", do=None):
        """Move the data. If ``before`` names a step, await ``do()`` in front of that step."""
        async with open_sides(self.settings(old), old, new) as (source, target):
            if before:
                insert_before(source if before == "leave" else target, before, do)
            await move(source, target, SystemClock(), str(next(self.numbers)), nothing)

    async def interrupt_move(self, old, new, *, before):
        """Begin a move, and end it in front of a step."""

        async def interrupt():
            raise Interrupted

        with pytest.raises(Interrupted):
            await self.move(old, new, before=before, do=interrupt)


@pytest.fixture
async def databases(tmp_path, postgres_server):
    await fill(tmp_path / "everbell.db")
    made = Databases(tmp_path, postgres_server)
    with made.first_file() as db:
        db.execute("UPDATE nodes SET lease_until_us = 1")  # no node is running
        # PostgreSQL can't store the NUL in these.
        db.execute("UPDATE runs SET error = 'Ä' WHERE error <> ''")
    yield made
    for cluster in made.clusters:
        cluster.close()


async def test_the_remaining_history_of_a_deleted_job_stays_on_postgres(databases):
    old = databases.empty("postgres")
    new = databases.empty("file")
    await databases.move(FIRST, old)
    async with databases.store(old) as store:
        [job] = await store.add_jobs([making.new_job("deleted")], NOW)
        await store.finish([making.end(await making.claimed(store, job))], NOW)
        await store.delete_job(job.id, defers_history=True)

    await databases.move(old, new)

    async with databases.store(new) as store:
        assert await store.list_runs(RunFilter(job_id=job.id), 1) == []


async def test_everything_arrives_in_every_direction(databases):
    # The highest job id and the highest token belong to a job that is deleted.
    async with databases.store(FIRST) as store:
        [deleted_job] = await store.add_jobs([making.new_job("deleted")], NOW)
        deleted_run = await making.claimed(store, deleted_job)
        await store.finish([making.end(deleted_run)], NOW)
        await store.delete_job(deleted_job.id)
        original_contents = await store_contents(store)

    # This route from a file takes each of the six directions once.
    current = FIRST
    for kind in ("rqlite", "postgres", "file", "postgres", "rqlite", "file"):
        old, current = current, databases.empty(kind)
        await databases.move(old, current)

        # The old database can be neither used nor overwritten.
        with pytest.raises(ConfigError, match="was moved to"):
            await databases.job_names(old)
        with pytest.raises(ConflictError, match="still contains the data that was moved"):
            await databases.move(current, old)

        # The new one has the same contents.
        async with databases.store(current) as store:
            assert await store_contents(store) == original_contents, f"from {old} to {current}"

    # Only its owner has access to the last file, and no hidden temporary file remains.
    last_file = databases.home / current.removeprefix("sqlite:///")
    assert last_file.stat().st_mode & 0o077 == 0
    assert list(databases.home.glob(".*")) == []

    # The id and the token of the deleted job aren't used again.
    async with databases.store(current) as store:
        entry = AuditEntry(at_us=NOW, who="me", what="make", kind="job")
        [job] = await store.audited(entry).add_jobs([making.new_job("new")], NOW)
        run = await making.claimed(store, job)
    assert job.id == deleted_job.id + 1
    assert run.token > deleted_run.token


@pytest.mark.parametrize(("old_kind", "new_kind"), [("postgres", "rqlite"), ("rqlite", "file")])
async def test_nodes_can_never_use_both_databases_of_an_interrupted_move(
    databases, old_kind, new_kind
):
    old = await databases.filled(old_kind)
    new = databases.empty(new_kind)

    # Until it is marked as moved, the old database accepts jobs. Each is named after a step.
    for step in ("fill", "commit", "leave"):
        await databases.interrupt_move(old, new, before=step)
        await databases.add_job(old, name=step)

    # The new one has a complete copy by now, but can be neither used nor moved elsewhere.
    with pytest.raises(ConfigError, match="unfinished move"):
        await databases.job_names(new)
    with pytest.raises(ConflictError, match="unfinished move"):
        await databases.move(new, databases.empty("file"))

    # Between the last two steps, neither database can be used.
    await databases.interrupt_move(old, new, before="done")
    with pytest.raises(ConfigError):
        await databases.job_names(old)
    with pytest.raises(ConfigError):
        await databases.job_names(new)

    # Another call finishes the move, so the new database accepts a job.
    await databases.move(old, new)
    await databases.add_job(new, name="done")

    # One more call overwrites nothing, and none of the four jobs is lost.
    await databases.move(old, new)
    assert await databases.job_names(new) >= {"fill", "commit", "leave", "done"}


async def test_a_move_can_not_be_finished_once_the_data_has_moved_elsewhere(databases):
    abandoned = databases.empty("file")
    await databases.interrupt_move(FIRST, abandoned, before="leave")
    await databases.move(FIRST, databases.empty("file"))

    with pytest.raises(ConflictError, match="was already moved"):
        await databases.move(FIRST, abandoned)


@pytest.mark.parametrize("kind", ["postgres", "rqlite"])
async def test_a_running_node_prevents_the_move_and_a_suspended_one_stays_out(databases, kind):
    old = await databases.filled(kind)
    new = databases.empty("file")
    tomorrow_us = SystemClock().now_us() + DAY
    async with databases.store(old) as store:
        [job] = await store.add_jobs([making.new_job("due")], NOW)

        # A node with a valid lease prevents the move until it leaves.
        await store.heartbeat(making.node("n3", lease=tomorrow_us))
        with pytest.raises(ConflictError, match="is in use by"):
            await databases.move(old, new)
        await store.leave("n3", NOW)
        await databases.move(old, new)

        # This store is still open, like that of a suspended node, but it can write nothing.
        with pytest.raises(StoreError, match="was moved"):
            await store.heartbeat(making.node("n2", lease=tomorrow_us))
        with pytest.raises(StoreError, match="was moved"):
            await making.claimed(store, job)
        with pytest.raises(StoreError, match="was moved"):
            await store.add_jobs([making.new_job("lost")], NOW)


async def test_a_change_of_a_cluster_during_its_move_is_not_lost(databases):
    old = await databases.filled("rqlite")
    new = databases.empty("file")

    # A job that is added after the copy stops the move.
    with pytest.raises(ConflictError, match="was changed during the move"):
        await databases.move(
            old, new, before="leave", do=lambda: databases.add_job(old, "meanwhile")
        )

    # The next move takes that job along.
    await databases.move(old, new)
    assert "meanwhile" in await databases.job_names(new)


async def test_the_jobs_of_a_cluster_are_not_overwritten(databases):
    new = databases.empty("rqlite")
    [cluster] = databases.clusters

    async def add_job_to_cluster():
        store = await cluster.open_store(60)
        await making.add_job(store)
        await store.close()

    # The cluster gets a job after the move has found it empty.
    with pytest.raises(ConflictError, match="was changed during the move"):
        await databases.move(FIRST, new, before="fill", do=add_job_to_cluster)

    # Another move is refused too, and the cluster still has only that job.
    with pytest.raises(ConflictError, match="is not empty"):
        await databases.move(FIRST, new)
    assert await databases.job_names(new) == {"job"}


async def test_a_damaged_copy_is_noticed(databases, monkeypatch):
    old = await databases.filled("postgres")
    new = databases.empty("rqlite")
    upload, put = Client.upload, SqliteSnapshot.put

    def change_reason_of_drain(self, data):
        """`fill` has drained a node with the reason "works on the disk"."""
        return upload(self, data.replace(b"the disk", b"the desk"))

    def lose_a_run(self, table, rows):
        put(self, table, rows[1:] if table == "runs" else rows)

    # One letter changes during the upload to the cluster.
    monkeypatch.setattr(Client, "upload", change_reason_of_drain)
    with pytest.raises(StoreCorrupt, match="the copy of drains is different"):
        await databases.move(old, new)

    # A row is lost earlier, in the file that is prepared for the upload.
    monkeypatch.setattr(SqliteSnapshot, "put", lose_a_run)
    with pytest.raises(StoreCorrupt, match="the copy of runs is different"):
        await databases.move(old, new)

    # The old database still accepts jobs.
    await databases.add_job(old, "still in use")


async def test_a_cluster_receives_a_large_history_in_small_requests(databases, monkeypatch):
    # Add a megabyte of output, and values that are hard to write in SQL: an empty blob, a NUL,
    # and a string that looks like a blob.
    with databases.first_file() as db:
        add_chunk = "INSERT INTO output VALUES (1, 1, '', 1, ?, 'out', 1, randomblob(?))"
        db.executemany(add_chunk, enumerate([0, *[100_000] * 10]))
        db.execute("UPDATE runs SET error = ?, reason = ?", ("a\0b", "x'41'"))
    request_sizes = []
    for name in ("upload", "execute"):

        def measured(self, data, real=getattr(Client, name)):
            request_sizes.append(len(data if isinstance(data, bytes) else str(data)))
            return real(self, data)

        monkeypatch.setattr(Client, name, measured)

    await databases.move(FIRST, databases.empty("rqlite"))

    assert max(request_sizes) < 500_000


async def test_the_command_moves_an_analyzed_file_and_reports_the_url_and_replaced_nuls(databases):
    with databases.first_file() as db:
        db.execute("ANALYZE")  # adds SQLite's statistics tables, which a move must ignore
        db.execute("UPDATE projects SET description = char(0) WHERE id = 1")  # the only NUL
    url = databases.empty("postgres") + "?sslmode=disable"

    done = everbell(databases.home, {}, "migrate", "--to", f"{url}&password=hidden")

    assert done.returncode == 0, done.stderr
    assert f'database.url = "{url}&password=***"' in done.stderr
    assert "replaced characters that PostgreSQL can't store in 1 text\n" in done.stderr


async def test_an_edit_in_a_moved_cluster_says_that_it_was_moved(databases):
    old = await databases.filled("rqlite")
    async with databases.store(old) as store:
        job = await making.add_job(store, "edited")

        await databases.move(old, databases.empty("file"))

        with pytest.raises(StoreError, match="was moved"):
            await store.change_job(job, job.version, NOW)
