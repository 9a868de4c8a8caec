"""What one run receives: the parameters of its caller, and the run that it follows (its parent).

Time is virtual, and `passes(3)` lets 3 s pass. On the small cluster, each job runs the command
`work`. `small.script` gives the (seconds, outcome) of a job's attempts, and `small.given` records
the request that each attempt received. A `Bench` is the run loop of one node, with a fake store.
"""

import pytest

from everbell.core.pipelines.chains import TEXT_BYTES, read_parent
from everbell.domain.errors import LimitError, StoreUnavailable, ValidationError
from everbell.domain.jobs.actions import CommandAction, HttpAction, PythonAction, QueueAction
from everbell.domain.jobs.policies import Retry, Then
from everbell.domain.run_input import MAX_BYTES, Parent, RunInput, with_input
from everbell.ports.output import OutputChunk
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs.validate import run_problems
from everbell.usecases.runs import runs
from support.virtual.engine_bench import (
    BASE_US,
    Bench,
    FakeExecutor,
    FakeStore,
    make_job,
    make_run,
    passes,
    virtually,
)
from support.virtual.small_cluster import DONE, FAILED, WORK, on_small_cluster

PARAMETERS = RunInput(data={"month": 1}, args=("-v",), env={"LEVEL": "9"})


def assert_has_the_parameters(request):
    assert request.action.argv == ("work", "-v")
    assert request.action.env == {"LEVEL": "9"}
    assert request.data == {"month": 1}


@on_small_cluster()
async def test_a_run_keeps_its_parameters_when_it_is_retried_or_taken_over(small):
    small.script["a", "work"] = [(0, FAILED), (50, DONE), (0, DONE)]
    job = await small.job("a", data="of the job", retry=Retry(max=1))

    # The first attempt fails. The node dies during the slow retry, and a new node takes over.
    run = await runs.trigger(small.services, job, given=PARAMETERS)
    await passes(3)
    small.cluster.crash(small.cluster.lives[0], "kill -9")
    small.boot()
    await small.ended(job)
    first_attempt, automatic_retry, takeover = small.given
    assert first_attempt.run.attempt == 1
    assert automatic_retry.run.attempt == 2
    assert takeover.run.attempt == 3
    assert_has_the_parameters(first_attempt)
    assert_has_the_parameters(automatic_retry)
    assert_has_the_parameters(takeover)

    # A manual retry is a new run with the same parameters.
    new_run = await runs.retry(small.services, LOCAL, run.id, repeat=True)
    await small.ended(job, count=2)
    manual_retry = small.given[-1]
    assert manual_retry.run.key == new_run.key
    assert manual_retry.run.attempt == 1
    assert_has_the_parameters(manual_retry)

    # A later run without parameters gets the job's own action and data.
    await small.start(job)
    await small.ended(job, count=3)
    plain_run = small.given[-1]
    assert plain_run.run.attempt == 1
    assert plain_run.action == WORK
    assert plain_run.data == "of the job"
    assert len(small.given) == 5, "nothing else has run"


@on_small_cluster()
async def test_a_follower_receives_the_run_that_it_follows(small):
    alarm = await small.job("alarm")
    small.script["a", "work"] = [(0, FAILED)]
    job = await small.job("a", then=(Then(job="alarm", on="failure"),))

    # Job a fails, which starts the job alarm.
    failed_run = await small.start(job)
    await passes(2)
    request_of_a, request_of_alarm = small.given
    assert request_of_a.parent is None
    assert request_of_alarm.parent == Parent(id=failed_run.id, job="a", state="failed", code=1)

    # A manual retry of the follower has the same parent.
    [alarm_run] = await small.rows(alarm)
    retried = await runs.retry(small.services, LOCAL, alarm_run.id, repeat=True)
    assert retried.parent == failed_run.id


@on_small_cluster()
async def test_a_chained_run_gets_the_end_of_the_output_and_the_whole_result_of_its_parent(small):
    job = await small.job("a")
    run = await small.start(job)
    await small.ended(job)
    pieces = [("out", b"x" * 300_000), ("err", "ä oops\n".encode()), ("result", b'{"sum":3}')]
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
    assert await read_parent(small.store, "99-1") == Parent(id="99-1"), "an unknown run"


def finished_states(bench):
    return [finish.state for finish in bench.store.finished]


def test_an_unavailable_database_delays_a_run_with_parameters_and_fails_nothing():
    async def scenario():
        # After a first run, the node knows the job. It reads the parameters for each manual run.
        bench = Bench(FakeStore(make_job()), FakeExecutor(lasts_s=1))
        bench.start([make_run(trigger="manual")])
        await passes(5)

        # The next two calls of the store fail.
        bench.store.fail = [StoreUnavailable("away"), StoreUnavailable("away")]
        bench.start([make_run(trigger="manual", slot_us=BASE_US + 1)])
        await passes(5)

        assert finished_states(bench) == ["succeeded", "succeeded"]

    virtually(scenario())


def test_a_lease_that_ends_while_parameters_are_read_keeps_the_run_waiting():
    async def scenario():
        # Each call of the store takes 2 s, so the node is still reading when it loses its lease.
        bench = Bench(FakeStore(make_job()), FakeExecutor(lasts_s=1))
        bench.store.slow_s = 2.0
        bench.start([make_run(trigger="manual")])
        await passes(1)
        bench.lease_holds = False
        await passes(20)
        assert bench.executor.started == []

        # Once the node has its lease again, the run starts.
        bench.lease_holds = True
        bench.run_loop.start_ready()
        await passes(20)
        assert finished_states(bench) == ["succeeded"]

    virtually(scenario())


COMMAND = CommandAction(argv=("a",))
CALLBACK = HttpAction(url="http://a.example")
FUNCTION = PythonAction(function="a:b")


@pytest.mark.parametrize(
    ("action", "given", "refused_fields"),
    [
        pytest.param(COMMAND, PARAMETERS, [], id="a command takes data, args and env"),
        pytest.param(COMMAND, RunInput(args=(1, "\0")), ["/args/0"], id="a number as an argument"),
        pytest.param(COMMAND, RunInput(args=("\0",)), ["/argv/1"], id="NUL in the merged argv"),
        pytest.param(COMMAND, RunInput(kwargs={"b": 1}), ["/kwargs"], id="a command has no kwargs"),
        pytest.param(CALLBACK, PARAMETERS, ["/args", "/env"], id="a callback takes only data"),
        pytest.param(QueueAction(driver="a"), RunInput(data=1), [], id="a queue takes data"),
        pytest.param(FUNCTION, RunInput(args=(1,), kwargs={"b": 1}), [], id="valid arguments"),
        pytest.param(FUNCTION, RunInput(kwargs={"no name": 1}), ["/kwargs/no name"], id="bad key"),
    ],
)
def test_parameters_that_an_action_can_not_take_are_refused(action, given, refused_fields):
    problems = run_problems(make_job(action=action).definition, given)

    json_pointers = [problem.pointer for problem in problems]
    assert json_pointers == refused_fields


def test_the_data_of_a_run_replaces_that_of_the_action():
    job = make_job(action=QueueAction(driver="a", data=1))

    merged = with_input(job.definition, PARAMETERS)

    assert merged.action.data is None
    assert merged.data == {"month": 1}


def test_the_args_of_a_run_are_appended_and_its_kwargs_override_those_of_the_job():
    job = make_job(action=PythonAction(function="a:b", args=(1,), kwargs={"a": 1, "b": 1}))

    merged = with_input(job.definition, RunInput(args=(2,), kwargs={"b": 2}))

    assert merged.action.args == (1, 2)
    assert merged.action.kwargs == {"a": 1, "b": 2}


@on_small_cluster()
async def test_parameters_that_are_too_large_or_not_json_start_no_run(small):
    job = await small.job("a")

    with pytest.raises(LimitError, match="at most"):
        await runs.trigger(small.services, job, given=RunInput(data="x" * MAX_BYTES))
    with pytest.raises(ValidationError):
        await runs.trigger(small.services, job, given=RunInput(data=object()))

    assert await small.rows(job) == []
