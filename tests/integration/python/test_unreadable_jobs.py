"""An application starts although a later release has stored some of its jobs."""

import asyncio
import contextlib
import json
import os

from msgspec.structs import replace

from everbell import Everbell
from everbell.domain.cluster.formats import FORMAT
from everbell.stores.sqlite import SqliteStore
from everbell.usecases.health import unreadable
from support.callers.cli import everbell
from support.contracts.making import add_job, node
from support.databases import aged


def add_newer_field(path, job_id):
    with aged.connect(path) as db:
        newer = "json_set(definition, '$.priority', 7)"
        db.execute(f"UPDATE definitions SET definition = {newer} WHERE job_id = ?", (job_id,))


async def test_a_declared_job_waits_and_the_others_run(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    has_run = asyncio.Event()

    def application():
        app = Everbell("shop", database="sqlite:///shop.db")
        app.job("@daily", name="newer")(lambda: None)

        @app.job("@every 1s", name="plain")
        async def plain():
            has_run.set()

        return app

    async with application().running():
        pass
    add_newer_field(tmp_path / "shop.db", 1)
    has_run.clear()

    async with application().running():
        await asyncio.wait_for(has_run.wait(), 30)

    assert "job newer waits for a newer Everbell" in caplog.text
    with aged.connect(tmp_path / "shop.db") as db:
        assert "priority" in db.execute("SELECT definition FROM definitions WHERE job_id = 1").get


async def test_all_jobs_are_read_only_once_after_a_rollback(sqlite_file, monkeypatch):
    monkeypatch.setattr(unreadable, "ALWAYS_READ", 1)
    store = await SqliteStore.open(sqlite_file)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(store.close)
        _, second, third = [await add_job(store, name) for name in ("first", "second", "third")]
        add_newer_field(sqlite_file, second.id)
        await unreadable.search_after_rollback(store)
        assert await unreadable.unreadable_jobs(store) == []

        await store.heartbeat(replace(node("later"), format=FORMAT + 1))
        await unreadable.search_after_rollback(store)
        add_newer_field(sqlite_file, third.id)
        await unreadable.search_after_rollback(store)

        assert [job.name for job in await unreadable.unreadable_jobs(store)] == ["second"]


def test_an_import_replaces_its_unreadable_job_instead_of_adding_another(tmp_path):
    (tmp_path / "lines").write_text("0 3 * * * echo hi\n")
    for words in (["init", "."], ["import", "crontab", "lines"]):
        assert everbell(tmp_path, os.environ, *words).returncode == 0
    add_newer_field(next(tmp_path.glob("*.db")), 1)

    everbell(tmp_path, os.environ, "import", "crontab", "lines")

    [job] = json.loads(everbell(tmp_path, os.environ, "job", "list", "--json").stdout)["data"]
    assert job["schedule"] == "0 3 * * *"
