"""The project of jobs that name none is there from the start."""

import asyncio

from msgspec.structs import replace

from everbell.ports.store import Page
from everbell.stores.sqlite import SqliteStore
from everbell.system import SystemClock, SystemEntropy
from everbell.usecases.projects.projects import make_default


async def names(store):
    found, _ = await store.list_projects(None, Page())
    return [it.name for it in found]


async def test_the_default_project_is_created_once_and_not_again_after_its_removal():
    store = SqliteStore.in_memory()
    await make_default(store, SystemClock(), SystemEntropy())
    await make_default(store, SystemClock(), SystemEntropy())
    assert await names(store) == ["default"]
    default = await store.get_project("default")
    await store.change_project(replace(default, name="main"))
    await make_default(store, SystemClock(), SystemEntropy())
    assert await names(store) == ["main"]


async def test_two_nodes_that_start_at_once_make_one(tmp_path):
    stores = [await SqliteStore.open(tmp_path / "e.db") for _ in range(2)]
    await asyncio.gather(*(make_default(it, SystemClock(), SystemEntropy()) for it in stores))
    assert [await names(it) for it in stores] == [["default"], ["default"]]
    for it in stores:
        await it.close()
