"""Several processes on one file: races, kill -9, locks."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.domain.run import RunKey
from everbell.ports.store import RunFilter
from everbell.stores.sqlite import SqliteStore, connection
from support.contracts.making import NOW, add_job, add_jobs, claimed, new_job, node
from support.contracts.processes import (
    SPAWN,
    assign_together,
    decide_together,
    hold_lock,
    race,
    work_until_killed,
)
from support.processes.nodes import until


async def test_of_several_processes_one_wins_each_slot(tmp_path: Path) -> None:
    path = str(tmp_path / "everbell.db")
    store = await SqliteStore.open(path)
    await add_jobs(store, *(new_job(f"j{number}") for number in range(50)))
    start = SPAWN.Barrier(4)
    pipes = [SPAWN.Pipe() for _ in range(4)]
    workers = [
        SPAWN.Process(target=decide_together, args=(path, f"n{number}", start, there))
        for number, (_, there) in enumerate(pipes)
    ]
    for worker in workers:
        worker.start()
    won = [run_id for here, _ in pipes for run_id in here.recv()]
    for worker in workers:
        worker.join()
    runs = await store.list_runs(RunFilter(), 100)
    assert len(won) == 50
    assert sorted(won) == sorted(run.id for run in runs)
    assert len({run.token for run in runs}) == 50
    await store.close()


async def test_a_new_file_may_be_opened_by_several_processes_at_once(tmp_path: Path) -> None:
    path = str(tmp_path / "everbell.db")
    start = SPAWN.Barrier(4)
    pipes = [SPAWN.Pipe() for _ in range(4)]
    workers = [
        SPAWN.Process(target=decide_together, args=(path, f"n{number}", start, there))
        for number, (_, there) in enumerate(pipes)
    ]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    assert [worker.exitcode for worker in workers] == [0, 0, 0, 0]
    assert [here.recv() for here, _ in pipes] == [[], [], [], []]


async def test_kill_9_in_the_middle_of_commits_loses_nothing_acknowledged(tmp_path: Path) -> None:
    path = str(tmp_path / "everbell.db")
    store = await SqliteStore.open(path)
    job = await add_job(store)
    await store.close()
    heard: dict[str, tuple[str, int]] = {}
    for round_ in range(3):
        here, there = SPAWN.Pipe(duplex=False)
        worker = SPAWN.Process(target=work_until_killed, args=(path, job.id, there))
        worker.start()
        there.close()
        for _ in range(200 + 50 * round_):
            state, run_id, token = here.recv()
            heard[run_id] = (state, token)
        worker.kill()
        worker.join()
        try:
            while True:
                state, run_id, token = here.recv()
                heard[run_id] = (state, token)
        except (EOFError, OSError):
            here.close()
        store = await SqliteStore.open(path)
        for run_id, (state, token) in heard.items():
            run = await store.get_run(RunKey.parse(run_id))
            assert run.token == token
            assert state == "claimed" or run.state == "succeeded"
        await store.close()
    assert len(heard) >= 300


async def test_a_lock_of_another_process_is_said_and_waited_for(tmp_path: Path) -> None:
    path = str(tmp_path / "everbell.db")
    store = await SqliteStore.open(path, busy_timeout_s=0.2)
    job = await add_job(store)
    here, there = SPAWN.Pipe()
    worker = SPAWN.Process(target=hold_lock, args=(path, there))
    worker.start()
    assert here.recv() == "locked"
    with pytest.raises(StoreUnavailable, match="locked") as caught:
        await claimed(store, job)
    assert caught.value.hint
    with pytest.raises(StoreUnavailable):
        await store.heartbeat(node())
    assert await store.get_job(job.id) == job  # reads continue
    assert await store.change_counter() > 0
    here.send("let go")
    assert here.recv() == "free"
    worker.join()
    run = await claimed(store, job)
    assert await store.get_run(run.key) == run
    await store.close()


async def test_the_change_counter_differs_after_a_write_by_another_process(tmp_path: Path) -> None:
    first = await SqliteStore.open(tmp_path / "everbell.db")
    second = await SqliteStore.open(tmp_path / "everbell.db")
    before = await first.change_counter()
    await first.heartbeat(node(lease=NOW))
    assert await first.change_counter() == before
    await second.heartbeat(node("n2"))
    assert await first.change_counter() != before
    await first.close()
    await second.close()


async def test_of_processes_that_assign_one_is_followed_by_each(tmp_path: Path) -> None:
    path = str(tmp_path / "everbell.db")
    store = await SqliteStore.open(path)
    assert sorted(await race(path, assign_together)) == list(range(1, 11))
    found = await store.get_assignment()
    assert found.epoch == 10
    assert len(set(found.owners)) == 1
    assert len(found.owners) == 1024
    await store.close()


async def test_a_blocked_file_is_reported_at_once_with_the_process_that_blocks_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = str(tmp_path / "everbell.db")
    store = await SqliteStore.open(path, busy_timeout_s=1.1)
    here, there = SPAWN.Pipe()
    worker = SPAWN.Process(target=hold_lock, args=(path, there))
    worker.start()
    assert here.recv() == "locked"
    assert worker.pid is not None
    with pytest.raises(StoreUnavailable, match="locked"):
        await store.heartbeat(node())
    os.kill(worker.pid, signal.SIGSTOP)
    status = Path(f"/proc/{worker.pid}/status")
    until(lambda: "(stopped)" in status.read_text(), 10, "the process stops")
    blocked = rf"locked for 1\.\d s by process {worker.pid} \(.*, stopped\)"
    with pytest.raises(StoreUnavailable, match=blocked):
        await store.change_counter()
    assert f"by process {worker.pid}" in caplog.text
    os.kill(worker.pid, signal.SIGCONT)
    here.send("let go")
    assert here.recv() == "free"
    worker.join()
    await store.heartbeat(node())
    assert await store.change_counter() > 0
    assert "no longer locked" in caplog.text
    await store.close()


async def test_the_whole_file_is_checked_only_while_no_node_runs(tmp_path, monkeypatch):
    checked = []
    monkeypatch.setattr(connection, "_check_pages", lambda db, path: checked.append(path))

    async def is_checked_by_a_command():
        checked.clear()
        await (await SqliteStore.open(tmp_path / "e.db")).close()
        return bool(checked)

    store = await SqliteStore.open(tmp_path / "e.db")
    await store.heartbeat(node())
    assert not await is_checked_by_a_command()
    await store.close()  # as after a crash, its row and its lock file stay
    assert await is_checked_by_a_command()
