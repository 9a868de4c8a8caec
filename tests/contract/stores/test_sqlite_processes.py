"""Several processes on one SQLite file: races, kill -9, locks.

The other processes run functions of ``support.contracts.processes``, and report through pipes.
"""

import contextlib
import os
import signal
from collections.abc import Iterator
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from everbell.domain.cluster.placement import SHARDS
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


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "everbell.db")


# --- races -----------------------------------------------------------------------------------


@contextlib.contextmanager
def four_claiming_processes(path: str) -> Iterator[tuple[list[Any], list[Connection]]]:
    """Let four processes open the file at the same moment, and claim every slot that is due.

    Yields the processes and their pipes. Each sends the list of the run ids that it has won.
    """
    start = SPAWN.Barrier(4)
    pipes = [SPAWN.Pipe() for _ in range(4)]
    workers = [
        SPAWN.Process(target=decide_together, args=(path, f"n{number}", start, there))
        for number, (_, there) in enumerate(pipes)
    ]
    for worker in workers:
        worker.start()
    yield workers, [here for here, _ in pipes]
    for worker in workers:
        worker.join()


async def test_of_several_processes_one_wins_each_slot(path: str) -> None:
    store = await SqliteStore.open(path)
    await add_jobs(store, *(new_job(f"j{number}") for number in range(50)))  # each has a due slot

    with four_claiming_processes(path) as (_, pipes):
        won_ids = [run_id for pipe in pipes for run_id in pipe.recv()]

    runs = await store.list_runs(RunFilter(), 100)
    stored_ids = [run.id for run in runs]
    distinct_tokens = {run.token for run in runs}
    assert len(won_ids) == 50
    assert sorted(won_ids) == sorted(stored_ids)
    assert len(distinct_tokens) == 50
    await store.close()


async def test_a_new_file_may_be_opened_by_several_processes_at_once(path: str) -> None:
    with four_claiming_processes(path) as (workers, pipes):
        for worker in workers:
            worker.join()

        exit_codes = [worker.exitcode for worker in workers]
        assert exit_codes == [0, 0, 0, 0]
        won_ids = [pipe.recv() for pipe in pipes]
        assert won_ids == [[], [], [], []]


async def test_each_epoch_of_the_shard_assignment_is_won_by_one_process(path: str) -> None:
    """Three processes race to store the epochs 1 to 10. Each gives all shards to itself."""
    store = await SqliteStore.open(path)

    won_epochs = await race(path, assign_together)

    assert sorted(won_epochs) == [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]
    stored = await store.get_assignment()
    assert stored.epoch == 10
    assert len(set(stored.owners)) == 1, "the assignments of several processes were mixed"
    assert len(stored.owners) == SHARDS
    await store.close()


# --- kill -9 ---------------------------------------------------------------------------------


class Commit(NamedTuple):
    """A write that the store has acknowledged. ``step`` is "claimed" or "finished"."""

    step: str
    run_id: str
    token: int


def kill_a_working_process(path: str, job_id: int, *, after_commits: int) -> list[Commit]:
    """Kill a process that claims and finishes one run after another; return its commits."""
    here, there = SPAWN.Pipe(duplex=False)
    worker = SPAWN.Process(target=work_until_killed, args=(path, job_id, there))
    worker.start()
    there.close()
    commits = [Commit(*here.recv()) for _ in range(after_commits)]
    worker.kill()
    worker.join()

    # It has continued until the signal arrived, so read the rest of its reports.
    with here, contextlib.suppress(EOFError, OSError):
        while True:
            commits.append(Commit(*here.recv()))
    return commits


async def test_kill_9_in_the_middle_of_commits_loses_nothing_acknowledged(path: str) -> None:
    store = await SqliteStore.open(path)
    job = await add_job(store)
    await store.close()
    last_commits: dict[str, Commit] = {}  # by the id of their run

    for count in (200, 250, 300):
        commits = kill_a_working_process(path, job.id, after_commits=count)
        last_commits |= {commit.run_id: commit for commit in commits}

        # The file has every claim and every result so far, including those before earlier kills.
        store = await SqliteStore.open(path)
        for commit in last_commits.values():
            run = await store.get_run(RunKey.parse(commit.run_id))
            assert run.token == commit.token
            if commit.step != "claimed":
                assert run.state == "succeeded"
        await store.close()

    assert len(last_commits) >= 300, "750 commits, two for each run, should cover more runs"


# --- locks -----------------------------------------------------------------------------------


class LockHolder:
    """Another process, which holds the write lock of the file until ``release``."""

    def __init__(self, path: str) -> None:
        self._pipe, there = SPAWN.Pipe()
        self._process = SPAWN.Process(target=hold_lock, args=(path, there))
        self._process.start()
        assert self._pipe.recv() == "locked"
        assert self._process.pid is not None
        self.pid = self._process.pid

    def release(self) -> None:
        self._pipe.send("let go")
        assert self._pipe.recv() == "free"
        self._process.join()


async def test_the_lock_of_another_process_blocks_writes_but_not_reads(path: str) -> None:
    store = await SqliteStore.open(path, busy_timeout_s=0.2)
    job = await add_job(store)
    holder = LockHolder(path)

    # Writes fail, with a hint.
    with pytest.raises(StoreUnavailable, match="locked") as caught:
        await claimed(store, job)
    assert caught.value.hint
    with pytest.raises(StoreUnavailable):
        await store.heartbeat(node())

    # Reads continue.
    assert await store.get_job(job.id) == job
    assert await store.change_counter() > 0

    # After the release, writes work again.
    holder.release()
    run = await claimed(store, job)
    assert await store.get_run(run.key) == run
    await store.close()


async def test_a_blocked_file_is_reported_at_once_with_the_process_that_blocks_it(
    path: str, caplog: pytest.LogCaptureFixture
) -> None:
    store = await SqliteStore.open(path, busy_timeout_s=1.1)
    holder = LockHolder(path)

    # A write waits for 1.1 s, and fails.
    with pytest.raises(StoreUnavailable, match="locked"):
        await store.heartbeat(node())

    # The holder is paused. The next poll fails at once, and names the process and its state.
    os.kill(holder.pid, signal.SIGSTOP)
    status = Path(f"/proc/{holder.pid}/status")
    until(lambda: "(stopped)" in status.read_text(), 10, "the process stops")
    message = rf"locked for 1\.\d s by process {holder.pid} \(.*, stopped\)"
    with pytest.raises(StoreUnavailable, match=message):
        await store.change_counter()
    assert f"by process {holder.pid}" in caplog.text

    # After the release, both calls work, and the log says so.
    os.kill(holder.pid, signal.SIGCONT)
    holder.release()
    await store.heartbeat(node())
    assert await store.change_counter() > 0
    assert "no longer locked" in caplog.text
    await store.close()


# --- two stores in one process ---------------------------------------------------------------


async def test_the_change_counter_differs_after_a_write_by_another_process(tmp_path: Path) -> None:
    own = await SqliteStore.open(tmp_path / "everbell.db")
    other = await SqliteStore.open(tmp_path / "everbell.db")
    before = await own.change_counter()

    await own.heartbeat(node(lease=NOW))
    assert await own.change_counter() == before

    await other.heartbeat(node("n2"))
    assert await own.change_counter() != before
    await own.close()
    await other.close()


async def test_the_whole_file_is_checked_only_while_no_node_runs(tmp_path, monkeypatch):
    checks = []
    monkeypatch.setattr(connection, "_check_pages", lambda db, path: checks.append(path))

    async def is_checked_on_opening():
        checks.clear()
        store = await SqliteStore.open(tmp_path / "e.db")
        await store.close()
        return bool(checks)

    running_node = await SqliteStore.open(tmp_path / "e.db")
    await running_node.heartbeat(node())
    assert not await is_checked_on_opening()

    await running_node.close()  # as after a crash, its row and its lock file stay
    assert await is_checked_on_opening()
