"""Who is seen to live among the processes that use one file. All leases here last an hour."""

import contextlib
import errno
import fcntl
import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from everbell.stores.sqlite import SqliteStore
from support.contracts.making import NOW, SEC, add_job, claimed, node
from support.contracts.processes import SPAWN, beat_until_killed, fork_and_beat_until_killed

Opener = Callable[..., Awaitable[SqliteStore]]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "everbell.db"


@pytest.fixture
async def opened(path: Path) -> AsyncIterator[Opener]:
    """Opens stores that are nodes already, if they are given a name."""
    async with contextlib.AsyncExitStack() as stack:

        async def open_(name: str = "", file: Path = path) -> SqliteStore:
            store = await SqliteStore.open(file)
            stack.push_async_callback(store.close)
            if name:
                assert (await store.heartbeat(node(name, lease=NOW + 3600 * SEC))).accepted
            return store

        yield open_


@contextlib.contextmanager
def process(what: Callable[..., None], path: Path) -> Iterator[tuple[Any, Any]]:
    """A node, "other", in a separate process; with its first message."""
    here, there = SPAWN.Pipe()
    child = SPAWN.Process(target=what, args=(str(path), "other", there))
    child.start()
    try:
        assert here.poll(60)
        yield child, here.recv()
    finally:
        child.kill()
        child.join(10)


@pytest.mark.parametrize("now_us", [NOW, 0], ids=["running node", "new node"])
async def test_a_killed_process_is_dead_at_once_and_a_paused_one_is_not(
    path: Path, opened: Opener, now_us: int
) -> None:
    store = await opened("own")
    run = await claimed(store, await add_job(store), "other")
    with process(beat_until_killed, path) as (child, _):
        assert await store.declare_dead(NOW) == []
        os.kill(child.pid, signal.SIGSTOP)
        assert await store.declare_dead(NOW) == []
        assert await store.orphans(NOW, 9) == []
        child.kill()
        child.join()
        assert await store.declare_dead(now_us) == ["other"]
    assert await store.orphans(now_us, 9) == [run]
    assert all(it.lease_until_us >= it.heartbeat_us for it in await store.list_nodes())
    assert await store.declare_dead(NOW) == []


async def test_a_forked_process_that_lives_on_does_not_hide_the_death(
    path: Path, opened: Opener
) -> None:
    store = await opened()
    with process(fork_and_beat_until_killed, path) as (child, forked):
        try:
            assert await store.declare_dead(NOW) == []
            child.kill()
            child.join()
            os.kill(forked, 0)
            assert await store.declare_dead(NOW) == ["other"]
        finally:
            os.kill(forked, signal.SIGKILL)


async def test_stores_of_one_process_live_and_die_by_themselves(opened: Opener) -> None:
    one, _, three = [await opened(name) for name in ("one", "two", "three")]
    assert await one.declare_dead(NOW) == []
    await three.close()
    assert await one.declare_dead(NOW) == ["three"]
    assert await one.declare_dead(NOW) == []


async def test_the_file_may_be_opened_through_a_link(
    path: Path, tmp_path: Path, opened: Opener
) -> None:
    (tmp_path / "elsewhere").mkdir()
    link = tmp_path / "elsewhere" / "link.db"
    link.symlink_to(path)
    store = await opened()
    other = await opened("other", link)
    assert await store.declare_dead(NOW) == []
    await other.close()
    assert await store.declare_dead(NOW) == ["other"]


async def test_nothing_is_left_beside_the_database(path: Path, opened: Opener) -> None:
    store, left, dead = [await opened(name) for name in ("own", "left", "dead")]
    beside = sorted(one.name for one in path.parent.iterdir() if "node" in one.name)
    assert beside == ["everbell.db-node-dead", "everbell.db-node-left", "everbell.db-node-own"]
    await left.leave("left", NOW)
    await dead.close()
    await store.declare_dead(NOW)
    await store.leave("own", NOW)
    for one in (left, store):
        await one.close()
    assert [one.name for one in path.parent.iterdir()] == ["everbell.db"]


async def test_without_its_file_a_node_is_dead_when_its_lease_is_over(
    path: Path, opened: Opener
) -> None:
    store, other = await opened("own"), await opened("other")
    path.with_name("everbell.db-node-other").unlink()
    await other.close()
    assert await store.declare_dead(NOW + 3600 * SEC) == []
    assert await store.declare_dead(NOW + 3600 * SEC + 1) == ["other", "own"]


@pytest.mark.parametrize("answer", [OSError(errno.ENOLCK, "no locks"), None])
async def test_no_node_is_declared_dead_on_a_file_system_without_locks(
    opened: Opener, monkeypatch: pytest.MonkeyPatch, answer: OSError | None
) -> None:
    def flock(_file: int, _how: int) -> None:
        if answer is not None:
            raise answer

    monkeypatch.setattr(fcntl, "flock", flock)
    store, other = await opened("own"), await opened("other")
    assert await store.declare_dead(NOW) == []
    await other.close()
    assert await store.declare_dead(NOW) == []
