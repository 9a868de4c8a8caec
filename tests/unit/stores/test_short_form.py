"""Jobs are stored without their defaults."""

import json
from contextlib import closing
from typing import get_args

import apsw
import msgspec
import pytest
from msgspec.structs import replace

from everbell.domain import job
from everbell.domain.cluster.formats import stored_form
from everbell.domain.database.stored import decode, encode, outline
from everbell.domain.errors import ConflictError
from everbell.stores.sqlite import SqliteStore
from everbell.stores.sqlite.compact import compact, spare_bytes
from support.callers.job_values import STORED_DEFAULTS
from support.contracts.making import NOW, add_job, add_jobs, definition, new_job


@pytest.mark.parametrize("kind", list(dict.fromkeys([*STORED_DEFAULTS, *get_args(job.Action)])))
def test_no_default_has_changed(kind):
    found = {
        it.name: it.default_factory() if callable(it.default_factory) else it.default
        for it in msgspec.structs.fields(kind)
        if not it.required
    }
    assert found == STORED_DEFAULTS[kind]


@pytest.mark.parametrize("data", [0, False, "", [], {}, {"kind": None}, [[1], {"a": []}]])
def test_empty_values_are_kept(data):
    action = job.PythonAction(function="a:b", args=(data,), kwargs={"x": data})
    given = definition(action=action, data=data, retry=job.Retry(), start_us=0, repeat=False)
    assert repr(decode(encode(given), "")) == repr((given, ""))


def texts(path):
    with closing(apsw.Connection(str(path))) as db:
        tables = ("definitions", "job_versions")
        return [[row[0] for row in db.execute(f"SELECT definition FROM {it}")] for it in tables]


async def test_a_new_job_is_stored_without_defaults(tmp_path):
    store = await SqliteStore.open(tmp_path / "e.db")
    await add_job(store, schedule="@daily")
    await store.close()
    [stored], [version] = texts(tmp_path / "e.db")
    action = {"kind": "command", "argv": ["true"]}
    assert json.loads(stored) == {"name": "job", "action": action, "schedule": "@daily"}
    assert version == ""


def store_in_long_form(path, jobs):
    """Store definitions and versions with their defaults, as releases before 1.0 did."""
    with closing(apsw.Connection(str(path))) as db, db:
        for one in jobs:
            forms = {"definitions": one.definition, "job_versions": outline(one.definition)}
            for table, form in forms.items():
                text = msgspec.json.encode(stored_form(form)).decode()
                db.execute(f"UPDATE {table} SET definition = ? WHERE job_id = ?", (text, one.id))


async def test_compacting_shrinks_older_jobs_and_keeps_everything(tmp_path):
    path = tmp_path / "e.db"
    store = await SqliteStore.open(path)
    jobs = await add_jobs(store, *(new_job(f"j{n}", schedule="@daily") for n in range(1000)))
    store_in_long_form(path, jobs)
    await store.change_job(replace(jobs[0], definition=definition(schedule="@hourly")), 1, NOW)
    with pytest.raises(ConflictError, match="in use"):
        compact(path, print)

    async def content():
        found = await store.get_jobs([it.id for it in jobs])
        return found, [await store.job_versions(it.id) for it in jobs[:3]]

    with closing(apsw.Connection(str(path))) as db:
        db.execute("UPDATE definitions SET definition = '{\"newer\": 1}' WHERE job_id = 3")
        spare = spare_bytes(db)
    before = await content()
    await store.close()
    size, done = path.stat().st_size, []
    compact(path, done.append)
    assert done == [1000]
    assert path.stat().st_size < size / 2  # empty tables and indexes keep a page each
    assert 0.7 < spare / (size - path.stat().st_size) < 1.3
    assert texts(path)[0][2] == '{"newer": 1}'
    store = await SqliteStore.open(path)
    assert await content() == before
    await store.close()
