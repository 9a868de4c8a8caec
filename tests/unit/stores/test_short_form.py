"""Jobs are stored in a *short form*, without their defaults. `compact` converts older jobs to it.

The table `definitions` has each job's current definition, and `job_versions` its history.
"""

import json
from contextlib import closing
from typing import get_args

import apsw
import msgspec
import pytest
from msgspec.structs import replace

from everbell.domain.database.stored import decode, encode, outline
from everbell.domain.errors import ConflictError
from everbell.domain.jobs import actions, policies
from everbell.stores.sqlite import SqliteStore
from everbell.stores.sqlite.compact import compact, spare_bytes
from support.callers.job_values import STORED_DEFAULTS
from support.contracts.making import NOW, add_job, add_jobs, definition, new_job

STORED_RECORDS = list(dict.fromkeys([*STORED_DEFAULTS, *get_args(actions.Action)]))
UNREADABLE = '{"newer": 1}'


@pytest.mark.parametrize("kind", STORED_RECORDS)
def test_no_default_has_changed(kind):
    """A changed default would silently change every stored job that leaves the field out."""
    defaults = {
        field.name: field.default_factory() if callable(field.default_factory) else field.default
        for field in msgspec.structs.fields(kind)
        if not field.required
    }

    assert defaults == STORED_DEFAULTS[kind]


@pytest.mark.parametrize("data", [0, False, "", [], {}, {"kind": None}, [[1], {"a": []}]])
def test_empty_values_are_kept(data):
    action = actions.PythonAction(function="a:b", args=(data,), kwargs={"x": data})
    given = definition(action=action, data=data, retry=policies.Retry(), start_us=0, repeat=False)

    decoded, error = decode(encode(given), name="")

    assert error == ""
    assert repr(decoded) == repr(given)  # `repr` tells 0 from False in every field


def stored_definitions(path, table):
    with closing(apsw.Connection(str(path))) as db:
        return [text for (text,) in db.execute(f"SELECT definition FROM {table}")]


async def test_a_new_job_is_stored_once_and_without_defaults(sqlite_file):
    store = await SqliteStore.open(sqlite_file)

    await add_job(store, schedule="@daily")
    await store.close()

    [stored] = stored_definitions(sqlite_file, "definitions")
    action = {"kind": "command", "argv": ["true"]}
    assert json.loads(stored) == {"name": "job", "action": action, "schedule": "@daily"}
    # In the history, an empty string stands for the current definition.
    assert stored_definitions(sqlite_file, "job_versions") == [""]


def store_in_long_form(path, jobs):
    """Store definitions and versions with their defaults, as releases before 1.0 did."""
    with closing(apsw.Connection(str(path))) as db, db:
        for one in jobs:
            forms = {"definitions": one.definition, "job_versions": outline(one.definition)}
            for table, form in forms.items():
                text = msgspec.json.encode(form).decode()
                db.execute(f"UPDATE {table} SET definition = ? WHERE job_id = ?", (text, one.id))


async def open_with_older_jobs(path, count):
    """Return a store and its jobs in the long form. Job 1 was edited, and job 3 is unreadable."""
    store = await SqliteStore.open(path)
    jobs = await add_jobs(store, *(new_job(f"j{n}", schedule="@daily") for n in range(count)))
    store_in_long_form(path, jobs)
    await store.change_job(replace(jobs[0], definition=definition(schedule="@hourly")), 1, NOW)
    with closing(apsw.Connection(str(path))) as db:
        db.execute("UPDATE definitions SET definition = ? WHERE job_id = 3", (UNREADABLE,))
    return store, jobs


async def test_a_database_in_use_is_not_compacted(sqlite_file):
    store, _ = await open_with_older_jobs(sqlite_file, count=3)

    with pytest.raises(ConflictError, match="in use"):
        compact(sqlite_file, report=print)

    await store.close()


async def test_compacting_shrinks_older_jobs_by_about_the_estimate(tmp_path):
    path = tmp_path / "e.db"
    store, _ = await open_with_older_jobs(path, count=1000)
    with closing(apsw.Connection(str(path))) as db:
        estimated_saving = spare_bytes(db)
    await store.close()
    size_before = path.stat().st_size

    compact(path, report=print)

    size_after = path.stat().st_size
    assert size_after < size_before / 2  # empty tables and indexes keep a page each
    assert 0.7 < estimated_saving / (size_before - size_after) < 1.3


async def read_and_close(store, jobs):
    """Return all jobs as the store reads them, and the versions of the first three."""
    stored_jobs = await store.get_jobs([one.id for one in jobs])
    versions = [await store.job_versions(one.id) for one in jobs[:3]]
    await store.close()
    return stored_jobs, versions


async def test_compacting_reports_all_jobs_as_done_and_changes_none(sqlite_file):
    store, jobs = await open_with_older_jobs(sqlite_file, count=1000)
    jobs_before, versions_before = await read_and_close(store, jobs)
    reported_counts = []

    compact(sqlite_file, report=reported_counts.append)

    jobs_after, versions_after = await read_and_close(await SqliteStore.open(sqlite_file), jobs)
    assert reported_counts == [1000]
    assert jobs_after == jobs_before
    assert versions_after == versions_before


async def test_compacting_leaves_an_unreadable_definition_as_it_is(sqlite_file):
    store, _ = await open_with_older_jobs(sqlite_file, count=3)
    await store.close()

    compact(sqlite_file, report=print)

    _, _, third = stored_definitions(sqlite_file, "definitions")
    assert third == UNREADABLE
