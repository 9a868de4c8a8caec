"""Copies of a database in use, and the ids and tokens that must not be used again after a restore.

A restore has three steps. `release_file` makes sure that the current database is closed, and
returns its used ids. `stage` prepares a copy of the backup. `put_in_place` gives that copy the
database's name, and keeps the old file aside. Each claim of a run gets a higher fencing *token*.
"""

import asyncio
import os
import shutil
import stat
from contextlib import closing

import apsw
import pytest

from everbell.domain.errors import ConflictError, NotFoundError, StoreCorrupt
from everbell.domain.run import RunKey
from everbell.ports.store import JobFilter, NewRun, Page, RunFilter
from everbell.stores.sqlite import SqliteStore, backup
from support.callers import cli
from support.contracts import making

pytestmark = pytest.mark.slow

NOW = 1_800_000_000_000_000
PAGE_BYTES = 4096


@pytest.fixture
async def store(sqlite_file):
    """A store that has ``sqlite_file`` open."""
    opened = await SqliteStore.open(sqlite_file)
    yield opened
    await opened.close()


@pytest.fixture
def copy(tmp_path):
    """The path of the backup."""
    return tmp_path / "copy.db"


async def add_job_with_runs(store, count):
    job = await making.add_job(store)
    for number in range(count):
        await queue_run(store, job, number)
    return job


async def queue_run(store, job, number):
    """Queue a manual run whose slot is NOW + number."""
    key = RunKey(NOW + number, job.id, f"t{number}")
    run = NewRun(
        key=key, project_id=job.project_id, version=job.version, trigger="manual", due_us=NOW
    )
    return await store.enqueue(run, NOW)


# --- making a backup ------------------------------------------------------------------------------


async def test_a_copy_is_whole_private_and_one_file(store, sqlite_file, copy, tmp_path):
    await add_job_with_runs(store, count=3)

    content = backup.back_up(sqlite_file, copy)

    files_of_the_copy = [name for name in os.listdir(tmp_path) if "copy" in name]
    assert content.jobs == 1
    assert content.runs == 3
    assert content.last_slot_us == NOW + 2
    assert content.size_bytes == copy.stat().st_size
    assert stat.S_IMODE(copy.stat().st_mode) == 0o600
    assert files_of_the_copy == ["copy.db"]


async def test_an_existing_file_is_replaced_only_with_force(store, sqlite_file, copy):
    copy.write_text("precious")

    with pytest.raises(ConflictError, match="already there"):
        backup.back_up(sqlite_file, copy)
    assert copy.read_text() == "precious"

    backup.back_up(sqlite_file, copy, force=True)
    assert backup.examine(copy).jobs == 0


async def test_force_replaces_neither_the_database_nor_a_hard_link_to_it(store, sqlite_file, copy):
    with pytest.raises(ConflictError, match="already there"):
        backup.back_up(sqlite_file, sqlite_file, force=True)

    os.link(sqlite_file, copy)
    with pytest.raises(ConflictError, match="already there"):
        backup.back_up(sqlite_file, copy, force=True)


@pytest.mark.parametrize(
    "add_obstacle",
    [
        pytest.param(lambda path: path.with_name("copy.db-wal").write_text("commits"), id="log"),
        pytest.param(os.mkfifo, id="pipe"),
    ],
)
def test_force_replaces_only_a_plain_file_without_a_log(sqlite_file, copy, add_obstacle):
    add_obstacle(copy)

    with pytest.raises(ConflictError):
        backup.back_up(sqlite_file, copy, force=True)

    assert not copy.is_file()


def test_a_missing_database_is_neither_copied_nor_examined(tmp_path, copy):
    with pytest.raises(NotFoundError):
        backup.back_up(tmp_path / "none.db", copy)
    assert os.listdir(tmp_path) == []

    with pytest.raises(NotFoundError):
        backup.examine(tmp_path / "none.db")


async def test_a_missing_directory_is_not_created(store, sqlite_file, tmp_path):
    with pytest.raises(OSError, match="No such file"):
        backup.back_up(sqlite_file, tmp_path / "none" / "copy.db")

    assert not (tmp_path / "none").exists()


async def test_a_directory_without_rights_is_named(store, sqlite_file, copy, monkeypatch):
    def refuse(path, *args):
        raise PermissionError(13, "Permission denied", str(path))

    with monkeypatch.context() as patched:
        patched.setattr(backup.os, "mkdir", refuse)  # root may write anywhere
        with pytest.raises(PermissionError) as caught:  # scripts expect its exit code, 1
            backup.back_up(sqlite_file, copy)

    assert caught.value.filename == str(copy.parent)


def test_a_damaged_source_is_named_instead_of_its_copy(sqlite_file, copy):
    with sqlite_file.open("r+b") as file:
        file.seek(PAGE_BYTES)
        file.write(b"x" * PAGE_BYTES)

    with pytest.raises(StoreCorrupt, match=f"{sqlite_file.name} is damaged"):
        backup.back_up(sqlite_file, copy)


async def test_copies_under_load_contain_every_acknowledged_run(store, sqlite_file, tmp_path):
    job = await making.add_job(store)
    batch_size = 10
    acknowledged = 0
    stop = asyncio.Event()

    async def queue_batches():
        nonlocal acknowledged
        while not stop.is_set():
            numbers = range(acknowledged, acknowledged + batch_size)
            await asyncio.gather(*(queue_run(store, job, number) for number in numbers))
            acknowledged += batch_size

    writing = asyncio.create_task(queue_batches())
    copies = 0
    while copies < 8 or acknowledged <= 100:
        copies += 1
        acknowledged_before = acknowledged

        target = tmp_path / f"copy{copies}.db"
        content = await asyncio.to_thread(backup.back_up, sqlite_file, target)

        # One batch may be committed, but not yet acknowledged.
        assert acknowledged_before <= content.runs <= acknowledged + batch_size
    stop.set()
    await writing


# --- examining a backup ---------------------------------------------------------------------------


def replace_with_text(path):
    path.write_text("not a database, only some words that say so" * 20)


def set_pragma(path, assignment):
    """Also remove the note with which a newer release allows older ones to use its database."""
    with closing(apsw.Connection(str(path))) as db:
        db.execute(f"PRAGMA {assignment}")
        db.execute("DELETE FROM meta WHERE key = 'oldest_format'")


def flip_bytes_after_the_first_page(path):
    data = bytearray(path.read_bytes())
    for position in range(PAGE_BYTES, len(data), 512):
        data[position] ^= 0xFF
    path.write_bytes(data)


def cut_off_the_last_third(path):
    data = path.read_bytes()
    path.write_bytes(data[: len(data) * 2 // 3])


@pytest.mark.parametrize(
    "spoil",
    [
        replace_with_text,
        pytest.param(lambda path: set_pragma(path, "application_id = 7"), id="another program"),
        pytest.param(lambda path: set_pragma(path, "user_version = 99"), id="a newer release"),
        flip_bytes_after_the_first_page,
        cut_off_the_last_third,
    ],
)
async def test_a_copy_that_cannot_be_trusted_is_refused(store, sqlite_file, copy, spoil):
    await add_job_with_runs(store, count=300)
    backup.back_up(sqlite_file, copy)

    spoil(copy)

    with pytest.raises(StoreCorrupt):
        backup.examine(copy)


# --- restoring a backup ---------------------------------------------------------------------------


async def test_a_database_is_released_only_once_it_is_closed(store, sqlite_file, tmp_path):
    with pytest.raises(ConflictError, match="in use"):
        backup.release_file(sqlite_file)

    job = await add_job_with_runs(store, count=3)
    await store.close()
    used_ids = backup.release_file(sqlite_file)

    assert used_ids.last_ids["jobs"] == job.id
    assert not (tmp_path / "everbell.db-wal").exists()


def test_the_used_ids_of_a_missing_or_damaged_database_are_unknown(tmp_path):
    (tmp_path / "damaged.db").write_text("no database at all " * 100)

    assert backup.release_file(tmp_path / "missing.db") is None
    assert backup.release_file(tmp_path / "damaged.db") is None


async def test_tokens_and_ids_used_since_the_backup_are_not_used_again(store, sqlite_file, copy):
    # After a backup with one job, a second job takes an id, and its run a token.
    await making.add_job(store)
    backup.back_up(sqlite_file, copy)
    lost_job = await making.add_job(store, "later")
    await queue_run(store, lost_job, 0)
    [lost_claim] = await store.take_queued("n1", NOW, 1)
    await store.close()

    # Restore the backup.
    used_ids = backup.release_file(sqlite_file)
    assert used_ids.token >= lost_claim.token
    aside = sqlite_file.with_name("old.db")
    backup.put_in_place(backup.stage(copy, sqlite_file, used_ids), sqlite_file, aside)

    # The second job is only in the old file, but new ids and tokens continue after it.
    restored = await SqliteStore.open(sqlite_file)
    try:
        _, restored_job_count = await restored.list_jobs(JobFilter(), Page())
        fresh_job = await making.add_job(restored, "fresh")
        await queue_run(restored, fresh_job, 0)
        [fresh_claim] = await restored.take_queued("n2", NOW, 1)
    finally:
        await restored.close()
    assert restored_job_count == 1
    assert fresh_job.id > lost_job.id
    assert fresh_claim.token > lost_claim.token
    assert backup.examine(aside).jobs == 2


async def test_without_the_old_database_tokens_jump_ahead(store, sqlite_file, copy, tmp_path):
    job = await add_job_with_runs(store, count=1)
    backup.back_up(sqlite_file, copy)
    target, aside = tmp_path / "new.db", tmp_path / "old.db"

    backup.put_in_place(backup.stage(copy, target, used=None), target, aside)

    restored = await SqliteStore.open(target)
    [claimed] = await restored.take_queued("n", NOW, 1)
    await restored.close()
    assert claimed.key.job_id == job.id
    assert backup.UNKNOWN_TOKENS < claimed.token < 2 * backup.UNKNOWN_TOKENS
    assert not aside.exists()


async def test_a_restore_marks_only_claimed_at_most_once_runs_as_running(store, sqlite_file, copy):
    """A claimed run may have started since the backup, and such a job must not start it again."""
    at_most_once = await making.add_job(store, "at_most_once", delivery="at_most_once")
    await making.claimed(store, at_most_once)
    at_least_once = await making.add_job(store, "at_least_once", delivery="at_least_once")
    await making.claimed(store, at_least_once)
    backup.back_up(sqlite_file, copy)

    staged = backup.stage(copy, copy.with_name("new.db"), used=None)

    restored = await SqliteStore.open(staged)
    runs = await restored.list_runs(RunFilter(), 10)
    await restored.close()
    states = [(run.key.job_id, run.state) for run in runs]
    assert states == [(at_least_once.id, "claimed"), (at_most_once.id, "running")]


async def test_tags_are_not_taken_for_settings(store, sqlite_file, copy):
    """The job's tag resembles the at-most-once delivery."""
    job = await making.add_job(store, tags=("at_most_once",))
    await making.claimed(store, job)

    backup.back_up(sqlite_file, copy)
    staged = backup.stage(copy, copy.with_name("restored.db"), used=None)

    with closing(apsw.Connection(str(staged))) as db:
        run_state = db.execute("SELECT state FROM runs").get
    assert run_state == "claimed"  # a real at-most-once run would be "running"


async def test_the_log_of_the_old_database_moves_aside_with_it(store, sqlite_file, copy, tmp_path):
    await add_job_with_runs(store, count=3)
    backup.back_up(sqlite_file, copy)
    target, aside = tmp_path / "lost.db", tmp_path / "aside.db"
    target.write_text("damaged " * 100)
    (tmp_path / "lost.db-wal").write_text("of the damaged one")

    backup.put_in_place(backup.stage(copy, target, used=None), target, aside)

    assert backup.examine(target).runs == 3
    assert (tmp_path / "aside.db-wal").read_text() == "of the damaged one"
    assert aside.read_text().startswith("damaged")


def test_a_restore_is_private_while_it_copies(sqlite_file, tmp_path, monkeypatch):
    modes = []
    copy_file = shutil.copyfile

    def copy_and_note_mode(source, target):
        copy_file(source, target)
        modes.append(stat.S_IMODE(target.stat().st_mode))

    monkeypatch.setattr(shutil, "copyfile", copy_and_note_mode)

    backup.stage(sqlite_file, tmp_path / "restored.db", used=None)

    assert modes == [0o600]


def test_a_restore_replaces_the_file_that_a_link_names(tmp_path):
    def everbell(*words):
        done = cli.everbell(tmp_path, dict(os.environ), *words)
        assert done.returncode == 0, done.stderr

    everbell("init", ".")
    link = tmp_path / "everbell.db"
    file = link.rename(tmp_path / "elsewhere.db")
    link.symlink_to(file)
    everbell("backup", "copy.db")
    everbell("job", "create", "later", "--", "true")

    everbell("restore", "copy.db", "--yes")

    assert link.is_symlink()
    assert backup.examine(file).jobs == 0
