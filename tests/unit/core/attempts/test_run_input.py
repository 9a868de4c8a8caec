"""What one run receives: the parameters of its caller, and the run that it follows."""

from __future__ import annotations

import pytest

from everbell.core.pipelines.chains import TEXT_BYTES, read_parent
from everbell.domain.errors import LimitError, StoreUnavailable, ValidationError
from everbell.domain.job import CommandAction, HttpAction, PythonAction, QueueAction, Retry, Then
from everbell.domain.run_input import MAX_BYTES, Parent, RunInput, with_input
from everbell.ports.output import OutputChunk
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs.validate import run_problems
from everbell.usecases.runs import runs
from support.virtual.engine_bench import (
    Bench,
    FakeExecutor,
    FakeStore,
    make_job,
    make_run,
    passes,
    virtually,
)
from support.virtual.small_cluster import DONE, FAILED, WORK, on_small_cluster

GIVEN = RunInput(data={"month": 1}, args=("-v",), env={"LEVEL": "9"})


@on_small_cluster()
async def test_a_run_keeps_its_parameters_when_it_is_retried_or_taken_over(small):
    small.script["a", "work"] = [(0, FAILED), (50, DONE), (0, DONE)]
    job = await small.job("a", data="of the job", retry=Retry(max=1))
    run = await runs.trigger(small.services, job, given=GIVEN)
    await passes(3)
    small.cluster.crash(small.cluster.lives[0], "kill -9")
    small.boot()
    await small.ended(job)
    again = await runs.retry(small.services, LOCAL, run.id)
    await small.ended(job, 2)
    await small.start(job)
    await small.ended(job, 3)
    assert [work.run.attempt for work in small.given] == [1, 2, 3, 1, 1]
    for work in small.given[:4]:
        assert work.action.argv == ("work", "-v")
        assert work.action.env == {"LEVEL": "9"}
        assert work.data == {"month": 1}
    assert small.given[3].run.key == again.key
    assert small.given[4].action == WORK
    assert small.given[4].data == "of the job"


@on_small_cluster()
async def test_a_follower_receives_the_run_that_it_follows(small):
    await small.job("alarm")
    small.script["a", "work"] = [(0, FAILED)]
    job = await small.job("a", then=(Then(job="alarm", on="failure"),))
    run = await small.start(job)
    await passes(2)
    first, second = small.given
    assert first.parent is None
    assert second.parent == Parent(id=run.id, job="a", state="failed", code=1)
    [row] = await small.rows(await small.services.store.get_job(1))
    retried = await runs.retry(small.services, LOCAL, row.id)
    assert retried.parent == run.id


@on_small_cluster()
async def test_a_chained_run_gets_the_end_of_the_output_and_the_whole_result_of_its_parent(small):
    job = await small.job("a")
    run = await small.start(job)
    await small.ended(job)
    pieces = [("out", b"x" * 300_000), ("err", b"\xc3\xa4 oops\n"), ("result", b'{"sum":3}')]
    offset = 0
    for stream, data in pieces:
        chunk = OutputChunk(
            key=run.key, attempt=1, offset=offset, stream=stream, at_us=0, data=data
        )
        await small.store.append_output([chunk])
        offset += len(data)
    parent = await read_parent(small.store, run.id)
    assert parent.output.endswith("xxä oops\n")
    assert len(parent.output.encode()) == TEXT_BYTES
    assert parent.result == {"sum": 3}
    assert await read_parent(small.store, "99-1") == Parent(id="99-1")


def test_an_unavailable_database_delays_a_run_with_parameters_and_fails_nothing():
    async def whole():
        store = FakeStore(make_job())
        bench = Bench(store, FakeExecutor(lasts_s=1))
        bench.start([make_run(trigger="manual")])
        await passes(5)
        store.fail = [StoreUnavailable("away"), StoreUnavailable("away")]
        bench.start([make_run(trigger="manual", slot_us=make_run().key.slot_us + 1)])
        await passes(5)
        return store

    assert [one.state for one in virtually(whole()).finished] == ["succeeded", "succeeded"]


def test_a_lease_that_ends_while_parameters_are_read_keeps_the_run_waiting():
    async def whole():
        bench = Bench(FakeStore(make_job()), FakeExecutor(lasts_s=1))
        bench.store.slow_s = 2.0
        bench.start([make_run(trigger="manual")])
        await passes(1)
        bench.lease_holds = False
        await passes(20)
        assert bench.executor.started == []
        bench.lease_holds = True
        bench.run_loop.start_ready()
        await passes(20)
        return bench

    assert [one.state for one in virtually(whole()).store.finished] == ["succeeded"]


@pytest.mark.parametrize(
    ("action", "given", "pointers"),
    [
        (CommandAction(argv=("a",)), GIVEN, []),
        (CommandAction(argv=("a",)), RunInput(args=(1, "\0")), ["/args/0"]),
        (CommandAction(argv=("a",)), RunInput(args=("\0",)), ["/argv/1"]),
        (CommandAction(argv=("a",)), RunInput(kwargs={"b": 1}), ["/kwargs"]),
        (HttpAction(url="http://a.example"), GIVEN, ["/args", "/env"]),
        (QueueAction(driver="a"), RunInput(data=1), []),
        (PythonAction(function="a:b"), RunInput(args=(1,), kwargs={"b": 1}), []),
        (PythonAction(function="a:b"), RunInput(kwargs={"no name": 1}), ["/kwargs/no name"]),
    ],
)
def test_parameters_that_an_action_can_not_take_are_refused(action, given, pointers):
    found = run_problems(make_job(action=action).definition, given)
    assert [one.pointer for one in found] == pointers


def test_parameters_are_merged_into_those_of_the_job():
    queue = with_input(make_job(action=QueueAction(driver="a", data=1)).definition, GIVEN)
    assert queue.action.data is None
    assert queue.data == {"month": 1}
    python = PythonAction(function="a:b", args=(1,), kwargs={"a": 1, "b": 1})
    called = with_input(make_job(action=python).definition, RunInput(args=(2,), kwargs={"b": 2}))
    assert called.action.args == (1, 2)
    assert called.action.kwargs == {"a": 1, "b": 2}


@on_small_cluster()
async def test_parameters_are_bounded(small):
    job = await small.job("a")
    with pytest.raises(LimitError, match="at most"):
        await runs.trigger(small.services, job, given=RunInput(data="x" * MAX_BYTES))
    with pytest.raises(ValidationError):
        await runs.trigger(small.services, job, given=RunInput(data=object()))
    assert await small.rows(job) == []
