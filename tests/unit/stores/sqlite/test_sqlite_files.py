"""Files that can't be trusted, disks that are full, rows that can't be read."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from pathlib import Path

import apsw
import pytest
from msgspec.structs import replace

from everbell.domain.database.stored import decode, encode, outline
from everbell.domain.errors import (
    ConflictError,
    EverbellError,
    StoreCorrupt,
    StoreError,
    StoreUnavailable,
    ValidationError,
)
from everbell.domain.job import Definition, HttpAction, NotifyAction
from everbell.ports.store import JobFilter, Page, RunFilter
from everbell.stores.sqlite import SqliteStore, snapshot
from everbell.stores.sqlite.checkup import check_up
from everbell.stores.sqlite.connection import connect, migrate, migrations, open_read_only_file
from support.contracts.making import (
    NOW,
    add_job,
    add_jobs,
    claimed,
    credential,
    decision,
    definition,
    hold,
    new_job,
    new_run,
    project,
)


@pytest.fixture
async def file(tmp_path: Path) -> Path:
    """A database with some hundred rows, closed in good order."""
    path = tmp_path / "everbell.db"
    store = await SqliteStore.open(path)
    jobs = await add_jobs(store, *(new_job(f"j{number}") for number in range(200)))
    await store.decide("n1", [decision(job) for job in jobs], NOW)
    await store.close()
    return path


def change(path: Path, sql: str) -> None:
    """Do to the file what another program would."""
    db = apsw.Connection(str(path))
    db.execute(sql)
    db.close()


async def refused(path: Path) -> StoreError:
    """Return the error with which the file is refused."""
    with pytest.raises(StoreError) as caught:
        await SqliteStore.open(path, busy_timeout_s=0.2)
    assert caught.value.hint
    assert str(path) in caught.value.message or str(path.parent) in caught.value.message
    return caught.value


async def test_acknowledged_work_is_there_after_a_restart(file: Path) -> None:
    store = await SqliteStore.open(file)
    assert (await store.list_jobs(JobFilter(), Page()))[1] == 200
    assert len(await store.list_runs(RunFilter(), 500)) == 200
    await store.close()


async def test_a_file_that_is_not_a_database_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "everbell.db"
    path.write_bytes(b"these are my notes\n" * 500)
    assert isinstance(await refused(path), StoreCorrupt)
    assert path.read_bytes().startswith(b"these are my notes")


async def test_a_truncated_file_is_refused(file: Path) -> None:
    data = file.read_bytes()
    file.write_bytes(data[: len(data) // 2])
    assert isinstance(await refused(file), StoreCorrupt)


@pytest.mark.parametrize("place", [0.2, 0.4, 0.6, 0.8])
async def test_a_page_of_flipped_bits_is_refused(file: Path, place: float) -> None:
    data = bytearray(file.read_bytes())
    page = int(len(data) * place) // 4096 * 4096
    data[page : page + 64] = bytes(byte ^ 0xFF for byte in data[page : page + 64])
    file.write_bytes(data)
    assert isinstance(await refused(file), StoreCorrupt)


async def test_a_newer_schema_is_refused_with_a_next_step(file: Path) -> None:
    change(file, f"PRAGMA user_version = {migrations()[-1][0] + 1}")
    change(file, "DELETE FROM meta WHERE key = 'oldest_format'")
    error = await refused(file)
    assert isinstance(error, StoreCorrupt)
    assert "newer Everbell" in error.hint


async def test_the_database_of_another_program_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "theirs.db"
    change(path, "CREATE TABLE theirs (a)")
    error = await refused(path)
    assert isinstance(error, StoreCorrupt)
    assert "another program" in error.message


async def test_a_file_that_another_process_just_makes_is_not_taken_for_a_stranger(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Between any two statements of the look at a new file, another process may make its tables."""
    looks = 0

    def meanwhile(_: object, sql: str, __: object) -> bool:
        nonlocal looks
        if "sqlite_schema" in sql and not looks:
            looks += 1
            other = apsw.Connection(str(tmp_path / "everbell.db"))
            with contextlib.suppress(apsw.BusyError):
                migrate(other)
            other.close()
        return True

    monkeypatch.setattr(apsw, "connection_hooks", [lambda db: db.set_exec_trace(meanwhile)])
    store = await SqliteStore.open(tmp_path / "everbell.db", inline=True)
    assert looks == 1
    await add_job(store)
    await store.close()


async def test_a_missing_directory_and_a_directory_as_file_are_said(tmp_path: Path) -> None:
    missing = await refused(tmp_path / "no" / "everbell.db")
    assert isinstance(missing, StoreUnavailable)
    assert "mkdir" in missing.hint
    assert isinstance(await refused(tmp_path), StoreUnavailable)


async def test_a_fresh_schema_is_the_replayed_one(file: Path) -> None:
    replayed = apsw.Connection(":memory:")
    for number, _ in migrations():
        migrate(replayed, upto=number)
    fresh = apsw.Connection(str(file))
    query = "SELECT type, name, sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY 1, 2"
    assert fresh.execute(query).fetchall() == replayed.execute(query).fetchall()
    assert fresh.pragma("user_version") == migrations()[-1][0]
    fresh.close()
    replayed.close()


async def test_the_choice_of_a_release_from_before_the_update_still_counts(tmp_path: Path) -> None:
    path = tmp_path / "everbell.db"
    old = apsw.Connection(str(path))
    migrate(old, upto=7)
    old.execute(
        "INSERT INTO projects VALUES (1, 'p', 'p', '', 1, 1);"
        "INSERT INTO jobs (uuid, project_id, name, folded_name, version, enabled, next_slot_us,"
        " release_policy, release_until_us, created_us, updated_us) VALUES"
        " ('a', 1, 'a', 'a', 1, 1, 10, 'each', 20, 1, 1),"
        " ('b', 1, 'b', 'b', 1, 1, 20, 'skip', 20, 1, 1)"
    )
    old.close()
    store = await SqliteStore.open(path, inline=True)
    due = await store.due(20, 10)
    await store.close()
    assert [[(one.choice, one.until_us) for one in job.releases] for job in due] == [
        [("each", 20)],
        [],
    ]


async def test_opening_again_changes_nothing(file: Path) -> None:
    before = file.read_bytes()
    await (await SqliteStore.open(file)).close()
    assert file.read_bytes() == before


async def test_a_full_disk_loses_nothing_and_recovers(tmp_path: Path) -> None:
    store = await SqliteStore.open(tmp_path / "everbell.db", inline=True)
    job = await add_job(store)
    db = store._writer._transaction.db  # type: ignore[union-attr]
    pages = db.pragma("page_count")
    db.pragma("max_page_count", pages + 3)
    kept = []
    with pytest.raises(StoreUnavailable, match="full") as caught:
        for _ in range(10_000):
            kept.append(await claimed(store, job))  # noqa: PERF401
    assert caught.value.hint
    assert len(kept) > 10
    runs = await store.list_runs(RunFilter(), 10_000)
    assert [run.key for run in reversed(runs)] == [run.key for run in kept]
    assert (await store.get_job(job.id)).next_slot_us == kept[-1].key.slot_us + 60_000_000
    db.pragma("max_page_count", 1_000_000)
    assert (await claimed(store, job)).token == kept[-1].token + 1
    await store.close()


async def test_a_row_that_cannot_be_read_breaks_no_list(file: Path) -> None:
    change(file, """UPDATE definitions SET definition = '{"nonsense": 1}' WHERE job_id = 3""")
    store = await SqliteStore.open(file)
    jobs, total = await store.list_jobs(JobFilter(), Page(limit=5))
    assert total == 200
    assert [bool(job.quarantined) for job in jobs] == [False, False, True, False, False]
    bad = jobs[2]
    assert bad.name == "j2"
    assert bad.definition.schedule is None
    with pytest.raises(ConflictError, match="can't be read"):
        await store.change_job(bad, bad.version, NOW)
    given = decision(bad, quarantine=bad.quarantined)
    assert [it.outcome for it in await store.decide("n1", [given], NOW)] == ["done"]
    assert bad.id not in [job.id for job in await store.due(NOW * 2, 500)]
    fixed = await store.get_job(3)
    new = definition("fixed")
    await store.change_job(
        type(fixed)(
            **{name: getattr(fixed, name) for name in fixed.__struct_fields__}
            | {"definition": new, "quarantined": ""}
        ),
        fixed.version,
        NOW,
    )
    assert (await store.get_job(3)).definition == new
    await store.close()


async def test_calls_that_wait_together_fail_alone(tmp_path: Path) -> None:
    store = await SqliteStore.open(tmp_path / "everbell.db")
    names = ["a", "b", "a", "c", "b", "d"] * 30
    answers = await asyncio.gather(
        *(store.add_project(project(name)) for name in names), return_exceptions=True
    )
    stored = sorted(it.name for it in answers if not isinstance(it, BaseException))
    assert stored == ["a", "b", "c", "d"]
    assert all(isinstance(it, ConflictError) for it in answers if isinstance(it, BaseException))
    await store.close()


async def test_numbers_and_texts_that_sqlite_cannot_carry_are_refused(tmp_path: Path) -> None:
    store = await SqliteStore.open(tmp_path / "everbell.db")
    job = await add_job(store)
    for call in (
        store.add_project(project("half \ud800")),
        store.enqueue(new_run(job, due=2**64), NOW),
    ):
        with pytest.raises(ValidationError) as caught:
            await call
        assert caught.value.hint
    assert (await store.list_projects(None, Page()))[1] == 1
    await store.close()


async def test_after_close_calls_are_refused(tmp_path: Path) -> None:
    for inline in (False, True):
        store = await SqliteStore.open(tmp_path / "everbell.db", inline=inline)
        await store.close()
        with pytest.raises(EverbellError, match="closed"):
            await store.list_holds()


@pytest.mark.parametrize("before", [None, 0o644])
async def test_only_the_owner_reads_the_database(tmp_path: Path, before: int | None) -> None:
    path = tmp_path / "everbell.db"
    old_mask = os.umask(0o022)
    try:
        if before is not None:
            await (await SqliteStore.open(path)).close()
            path.chmod(before)
        store = await SqliteStore.open(path)
        modes = {file.name: file.stat().st_mode & 0o777 for file in tmp_path.iterdir()}
        await store.close()
    finally:
        os.umask(old_mask)
    assert set(modes) > {"everbell.db", "everbell.db-wal"}
    assert set(modes.values()) == {0o600}


async def test_credentials_of_all_projects_keep_what_they_could_do(tmp_path: Path) -> None:
    path = tmp_path / "everbell.db"
    old = apsw.Connection(str(path))
    migrate(old, upto=11)
    for name, scopes, of in (
        ("all", "read run write", None),
        ("reader", "read", None),
        ("bound", "read run write admin", 1),
    ):
        old.execute(
            "INSERT INTO credentials (uuid, name, api_key, secret_hash, scopes, project_id,"
            " created_us, archived, old_hash, old_until_us) VALUES (?1, ?1, ?1, 'h', ?2, ?3, 1, 0,"
            " '', 0)",
            (name, scopes, of),
        )
    old.close()
    store = await SqliteStore.open(path, inline=True)
    found, _ = await store.list_credentials(Page(limit=10))
    await store.close()
    assert {one.name: one.scopes for one in found} == {
        "all": ("read", "run", "write", "exec"),
        "reader": ("read",),
        "bound": ("read", "run", "write", "admin"),
    }


def test_earlier_versions_of_jobs_lose_what_targets_were_handed(tmp_path):
    db = connect(str(tmp_path / "old.db"))
    migrate(db, upto=12)
    db.execute("INSERT INTO projects VALUES (1, 'p', 'p', '', 0, 0)")
    columns = "uuid, project_id, name, folded_name, version, enabled, created_us, updated_us"
    db.execute(f"INSERT INTO jobs ({columns}) VALUES ('j', 1, 'j', 'j', 1, 1, 0, 0)")
    action = HttpAction(url="http://a/?t=marlin", headers={"x": "marlin"})
    old = Definition(name="j", schedule="@daily", action=action, data=["marlin"], jitter_s=1.5)
    for number, text in enumerate((encode(old), "damaged")):
        db.execute("INSERT INTO job_versions VALUES (1, ?, 0, 1, ?)", (number, text))
    migrate(db)
    found = [text for (text,) in db.execute("SELECT definition FROM job_versions ORDER BY version")]
    db.close()
    assert decode(found[0], "j") == (outline(old), "")
    assert found[1] == "damaged"
    assert "marlin" not in found[0]


async def test_a_hold_of_everything_that_an_earlier_version_made_can_be_released(
    tmp_path: Path,
) -> None:
    """It counted such a hold in the row of each job."""
    path = tmp_path / "everbell.db"
    store = await SqliteStore.open(path)
    job = await add_job(store)
    held = await store.add_hold(hold())
    with apsw.Connection(str(path)) as db:
        db.execute("UPDATE jobs SET held = 1")
    assert await store.due(NOW, 9) == []
    await store.release(held.id, "skip", NOW + 1)
    assert [it.id for it in await store.due(NOW, 9)] == [job.id]
    await store.close()


def test_a_new_database_never_looks_outdated_to_another_process(tmp_path):
    creator, other = (apsw.Connection(str(tmp_path / "new.db")) for _ in range(2))
    creator.pragma("journal_mode", "wal")
    versions = []
    creator.set_wal_hook(lambda *_: versions.append(other.pragma("user_version")) or 0)
    migrate(creator)
    assert versions == [migrations()[-1][0]]


@pytest.fixture
async def live_store(sqlite_file: Path) -> AsyncIterator[SqliteStore]:
    """A store that has ``sqlite_file`` open."""
    store = await SqliteStore.open(sqlite_file)
    yield store
    await store.close()


async def test_a_damaged_row_breaks_no_filter_by_tag(live_store, sqlite_file) -> None:
    await add_jobs(live_store, new_job("damaged", tags=("a",)), new_job("whole", tags=("a",)))
    change(sqlite_file, "UPDATE definitions SET definition = definition || 'x' WHERE job_id = 1")
    jobs, _ = await live_store.list_jobs(JobFilter(tag="a"), Page())
    assert [job.name for job in jobs] == ["whole"]


async def test_the_log_is_found_through_a_link(live_store, sqlite_file, tmp_path) -> None:
    await add_job(live_store)
    link = tmp_path / "link.db"
    link.symlink_to(sqlite_file)
    with contextlib.closing(open_read_only_file(str(link))) as db:
        assert db.execute("SELECT count(*) FROM jobs").get == 1
    assert check_up(link, NOW).wal_bytes > 0


async def test_opening_an_existing_file_waits_for_a_lock(sqlite_file) -> None:
    with contextlib.closing(connect(str(sqlite_file))) as other:
        other.execute("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE").fetchall()
        asyncio.get_running_loop().call_later(0.1, other.close)
        store = await SqliteStore.open(sqlite_file, create=False, busy_timeout_s=60)
    await store.close()


async def test_the_checkup_reads_kinds_and_labels_exactly(live_store, sqlite_file) -> None:
    await add_job(live_store, "alert", action=NotifyAction(to=("ops@example.com",)))
    await live_store.add_credential(credential(project_id=1, scopes=("write",)))
    await live_store.overwrite_meta("credentials_before_exec", "1")
    assert check_up(sqlite_file, NOW).without_exec.count == 0
    await add_job(live_store, cursor=None, schedule="@at 2020-01-01T00:00:00Z", run_on="each_db=a")
    checkup = check_up(sqlite_file, NOW)
    assert checkup.without_exec.count == 1
    assert checkup.never.names == ("job",)


async def test_large_inputs_move_in_small_batches(live_store, sqlite_file, monkeypatch) -> None:
    job = await add_job(live_store)
    for name in ("m1", "m2"):
        await live_store.enqueue(replace(new_run(job, name), input="x" * 1000), NOW)
    monkeypatch.setattr(snapshot, "BYTES", 1000)
    with contextlib.closing(snapshot.SqliteSnapshot.open(sqlite_file)) as source:
        [runs] = [shape for shape in source.shapes() if shape.part.name == "runs"]
        assert [len(batch) for batch in source.rows(runs)] == [1, 1]
