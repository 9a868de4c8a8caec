"""Copies of a database in use, and what may not be given out again after a restore."""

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


@pytest.fixture
async def store(tmp_path):
    opened = await SqliteStore.open(tmp_path / "everbell.db")
    yield opened
    await opened.close()


async def filled(store, runs=3):
    job = await making.add_job(store)
    for number in range(runs):
        await queue(store, job, number)
    return job


async def queue(store, job, number):
    key = RunKey(NOW + number, job.id, f"t{number}")
    run = NewRun(
        key=key, project_id=job.project_id, version=job.version, trigger="manual", due_us=NOW
    )
    return await store.enqueue(run, NOW)


async def test_a_copy_is_whole_private_and_one_file(store, tmp_path):
    await filled(store)
    copy = tmp_path / "copy.db"
    content = backup.back_up(tmp_path / "everbell.db", copy)
    assert content.jobs == 1
    assert content.runs == 3
    assert content.last_slot_us == NOW + 2
    assert content.size_bytes == copy.stat().st_size
    assert stat.S_IMODE(copy.stat().st_mode) == 0o600
    left = sorted(name for name in os.listdir(tmp_path) if "copy" in name)
    assert left == ["copy.db"]


async def test_an_existing_file_is_replaced_only_on_request(store, tmp_path):
    source, copy = tmp_path / "everbell.db", tmp_path / "copy.db"
    copy.write_text("precious")
    with pytest.raises(ConflictError, match="already there"):
        backup.back_up(source, copy)
    assert copy.read_text() == "precious"
    backup.back_up(source, copy, force=True)
    assert backup.examine(copy).jobs == 0
    with pytest.raises(ConflictError):
        backup.back_up(source, source, force=True)
    os.link(source, tmp_path / "same.db")
    with pytest.raises(ConflictError):
        backup.back_up(source, tmp_path / "same.db", force=True)


def test_a_database_that_is_not_there(tmp_path):
    with pytest.raises(NotFoundError):
        backup.back_up(tmp_path / "none.db", tmp_path / "copy.db")
    assert os.listdir(tmp_path) == []
    with pytest.raises(NotFoundError):
        backup.examine(tmp_path / "none.db")


@pytest.mark.parametrize("what", ["text", "foreign", "newer", "flipped", "cut"])
async def test_a_copy_that_cannot_be_trusted_is_refused(store, tmp_path, what):
    await filled(store, 300)
    copy = tmp_path / "copy.db"
    backup.back_up(tmp_path / "everbell.db", copy)
    if what == "text":
        copy.write_text("not a database, only some words that say so" * 20)
    elif what in {"foreign", "newer"}:
        db = apsw.Connection(str(copy))
        db.execute("PRAGMA application_id = 7" if what == "foreign" else "PRAGMA user_version = 99")
        db.execute("DELETE FROM meta WHERE key = 'oldest_format'")
        db.close()
    else:
        raw = bytearray(copy.read_bytes())
        if what == "flipped":
            for at in range(4096, len(raw), 512):
                raw[at] ^= 0xFF
        copy.write_bytes(raw[: len(raw) * 2 // 3] if what == "cut" else raw)
    with pytest.raises(StoreCorrupt):
        backup.examine(copy)


async def test_copies_under_load_are_consistent_and_hold_what_was_acknowledged(store, tmp_path):
    job = await filled(store, 0)
    acknowledged, stop = [0], asyncio.Event()

    async def write():
        while not stop.is_set():
            await asyncio.gather(*(queue(store, job, acknowledged[0] + n) for n in range(10)))
            acknowledged[0] += 10

    writing = asyncio.create_task(write())
    loop = asyncio.get_running_loop()
    number = 0
    while number < 8 or acknowledged[0] <= 100:
        number += 1
        before = acknowledged[0]
        copy = tmp_path / f"copy{number}.db"
        content = await loop.run_in_executor(
            None, lambda: backup.back_up(tmp_path / "everbell.db", copy)
        )
        assert before <= content.runs <= acknowledged[0] + 10
    stop.set()
    await writing


async def test_a_database_in_use_is_not_released(store, tmp_path):
    with pytest.raises(ConflictError, match="in use"):
        backup.release_file(tmp_path / "everbell.db")
    job = await filled(store)
    await store.close()
    marks = backup.release_file(tmp_path / "everbell.db")
    assert marks.last_ids["jobs"] == job.id
    assert not (tmp_path / "everbell.db-wal").exists()
    assert backup.release_file(tmp_path / "none.db") is None
    (tmp_path / "bad.db").write_text("no database at all " * 100)
    assert backup.release_file(tmp_path / "bad.db") is None


async def test_tokens_and_ids_given_out_since_the_backup_stay_given_out(store, tmp_path):
    target, copy = tmp_path / "everbell.db", tmp_path / "copy.db"
    await making.add_job(store)
    backup.back_up(target, copy)
    later = await making.add_job(store, "later")
    await queue(store, later, 0)
    [claimed] = await store.take_queued("n1", NOW, 1)
    await store.close()
    given = backup.release_file(target)
    assert given.token >= claimed.token
    backup.put_in_place(backup.stage(copy, target, given), target, tmp_path / "old.db")
    again = await SqliteStore.open(target)
    try:
        assert (await again.list_jobs(JobFilter(), Page()))[1] == 1
        fresh = await making.add_job(again, "fresh")
        assert fresh.id > later.id
        await queue(again, fresh, 0)
        [next_claim] = await again.take_queued("n2", NOW, 1)
        assert next_claim.token > claimed.token
    finally:
        await again.close()
    assert backup.examine(tmp_path / "old.db").jobs == 2


async def test_what_was_claimed_at_the_backup_may_have_begun_since(store, tmp_path):
    for name in ("at_most_once", "at_least_once"):
        job = await making.add_job(store, name, delivery=name)
        await making.claimed(store, job)
    copy = tmp_path / "copy.db"
    backup.back_up(tmp_path / "everbell.db", copy)
    again = await SqliteStore.open(backup.stage(copy, tmp_path / "new.db", None))
    runs = await again.list_runs(RunFilter(), 10)
    await again.close()
    assert [(run.key.job_id, run.state) for run in runs] == [(2, "claimed"), (1, "running")]


async def test_without_the_old_database_tokens_jump_ahead(store, tmp_path):
    job = await filled(store, 1)
    copy, target = tmp_path / "copy.db", tmp_path / "new.db"
    backup.back_up(tmp_path / "everbell.db", copy)
    backup.put_in_place(backup.stage(copy, target, None), target, tmp_path / "old.db")
    again = await SqliteStore.open(target)
    [claimed] = await again.take_queued("n", NOW, 1)
    await again.close()
    assert claimed.key.job_id == job.id
    assert backup.UNKNOWN_TOKENS < claimed.token < 2 * backup.UNKNOWN_TOKENS
    assert not (tmp_path / "old.db").exists()


async def test_a_log_of_the_old_database_is_not_played_into_the_new_one(store, tmp_path):
    await filled(store)
    copy, target = tmp_path / "copy.db", tmp_path / "lost.db"
    backup.back_up(tmp_path / "everbell.db", copy)
    target.write_text("damaged " * 100)
    (tmp_path / "lost.db-wal").write_text("of the damaged one")
    backup.put_in_place(backup.stage(copy, target, None), target, tmp_path / "aside.db")
    assert backup.examine(target).runs == 3
    assert (tmp_path / "aside.db-wal").read_text() == "of the damaged one"
    assert (tmp_path / "aside.db").read_text().startswith("damaged")


async def test_a_directory_that_is_missing_is_not_made(store, tmp_path):
    with pytest.raises(OSError, match="No such file"):
        backup.back_up(tmp_path / "everbell.db", tmp_path / "none" / "copy.db")
    assert not (tmp_path / "none").exists()


async def test_a_directory_without_rights_is_named(store, tmp_path, monkeypatch):
    def refuse(path, *args):
        raise PermissionError(13, "Permission denied", str(path))

    with monkeypatch.context() as patched:
        patched.setattr(backup.os, "mkdir", refuse)  # root may write anywhere
        with pytest.raises(PermissionError) as caught:  # scripts expect its exit code, 1
            backup.back_up(tmp_path / "everbell.db", tmp_path / "copy.db")
    assert caught.value.filename == str(tmp_path)


@pytest.mark.parametrize("what", ["log", "pipe"])
def test_force_replaces_only_a_plain_file_without_a_log(sqlite_file, tmp_path, what):
    copy = tmp_path / "copy.db"
    if what == "pipe":
        os.mkfifo(copy)
    else:
        (tmp_path / "copy.db-wal").write_text("the commits of another database")
    with pytest.raises(ConflictError):
        backup.back_up(sqlite_file, copy, force=True)
    assert not copy.is_file()


def test_a_damaged_source_is_named_instead_of_its_copy(sqlite_file, tmp_path):
    with sqlite_file.open("r+b") as file:
        file.seek(4096)
        file.write(b"x" * 4096)
    with pytest.raises(StoreCorrupt, match=f"{sqlite_file.name} is damaged"):
        backup.back_up(sqlite_file, tmp_path / "copy.db")


def test_a_restore_is_private_while_it_copies(sqlite_file, tmp_path, monkeypatch):
    modes = []
    copy_file = shutil.copyfile

    def copy_and_look(source, target):
        copy_file(source, target)
        modes.append(stat.S_IMODE(target.stat().st_mode))

    monkeypatch.setattr(shutil, "copyfile", copy_and_look)
    backup.stage(sqlite_file, tmp_path / "restored.db", None)
    assert modes == [0o600]


async def test_tags_and_data_are_not_taken_for_settings(store, tmp_path):
    job = await making.add_job(store, tags=("at_most_once",), data={"action": {"kind": "notify"}})
    await making.claimed(store, job)
    copy = tmp_path / "copy.db"
    assert backup.back_up(tmp_path / "everbell.db", copy).restarts.alerts == ()
    staged = backup.stage(copy, tmp_path / "restored.db", None)
    with closing(apsw.Connection(str(staged))) as db:
        assert db.execute("SELECT state FROM runs").get == "claimed"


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
