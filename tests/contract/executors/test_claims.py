"""What waits on its way to a target is not handed over once the claim may be another node's."""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.config.schema import Callbacks, Queues, Settings
from everbell.domain.errors import StoreUnavailable
from everbell.domain.jobs.actions import HttpAction, QueueAction
from everbell.domain.runs.destinations import CircuitBreaker, Destination, RequestPermit
from everbell.executors.http.executor import HttpExecutor
from everbell.executors.queue import QueueExecutor
from everbell.ports.executor import LeaseInDoubt
from everbell.system import SystemClock
from support.contracts.executor_contract import Claim, ListSink, assignment, leased
from support.eventually import eventually
from support.virtual.queue_rigs import RedisRig


@pytest.fixture
async def callback(server):
    executor = HttpExecutor(Callbacks(), SystemClock(), "everbell/test")
    yield executor, HttpAction(url=server.url), lambda: len(server.seen)
    await executor.close()


@pytest.fixture
async def batch(callback):
    executor, action, sent_count = callback
    return executor, HttpAction(url=action.url, batch=True), sent_count


@pytest.fixture
async def message(redis_server):
    redis_server.flush()
    rig = RedisRig(redis_server, timeout=30.0)
    executor = QueueExecutor(Settings(queues=Queues(drivers=("x",))), rig.parts().messages)
    yield (
        executor,
        QueueAction(driver="x"),
        lambda: int(redis_server.command("XLEN", "builds_x")[1:]),
    )
    await executor.close()
    await rig.close()


@pytest.fixture(
    params=[
        "callback",
        "batch",
        pytest.param("message", marks=pytest.mark.requires("redis-server")),
    ]
)
def way(request):
    return request.getfixturevalue(request.param)


def begin(executor, action, claim):
    work = assignment(action, owns_run=claim)
    return asyncio.ensure_future(leased(executor, work, asyncio.Event(), ListSink()))


async def test_nothing_is_sent_until_the_claim_is_confirmed(way):
    executor, action, sent_count = way
    claim = Claim()
    attempt = begin(executor, action, claim)
    await eventually(lambda: claim.asked > 3)
    assert sent_count() == 0
    claim.sure = True
    assert (await attempt).state == "succeeded"
    assert sent_count() == 1


async def test_a_run_cancelled_before_its_claim_is_confirmed_sends_nothing(way):
    executor, action, sent_count = way
    claim = Claim()
    attempt = begin(executor, action, claim)
    await eventually(lambda: claim.asked > 1)
    attempt.cancel()
    with pytest.raises(asyncio.CancelledError):
        await attempt
    claim.sure = True
    assert (await begin(executor, action, claim)).state == "succeeded"
    assert sent_count() == 1


async def test_an_unsure_claim_holds_up_no_other_message(message):
    executor, action, sent_count = message
    unsure, sure = Claim(), Claim()
    sure.sure = True
    waiting = begin(executor, action, unsure)
    await eventually(lambda: unsure.asked > 1)
    assert (await begin(executor, action, sure)).state == "succeeded"
    assert sent_count() == 1
    unsure.sure = True
    assert (await waiting).state == "succeeded"


async def test_a_claim_that_is_lost_while_a_connection_is_made_is_not_sent(server):
    claim = Claim()
    answers = iter([True])

    def owns_run():
        claim()
        return next(answers, claim.sure)

    executor = HttpExecutor(Callbacks(), SystemClock(), "everbell/test")
    attempt = begin(executor, HttpAction(url=server.url), owns_run)
    await eventually(lambda: claim.asked > 3)
    assert server.seen == []
    claim.sure = True
    assert (await attempt).state == "succeeded"
    assert len(server.seen) == 1
    await executor.close()


async def test_an_unsent_request_has_no_outcome_and_does_not_count_as_a_destination_failure(server):
    executor = HttpExecutor(Callbacks(), SystemClock(), "everbell/test")
    destination = Destination(server.url, CircuitBreaker(1, 30), None)
    for batch in (False, True):
        action = HttpAction(url=server.url, batch=batch)
        request_permit = RequestPermit(destination, None, print)
        work = replace(assignment(action, owns_run=Claim()), request_permit=request_permit)
        with pytest.raises(LeaseInDoubt):
            await executor.run(work, asyncio.Event(), ListSink())
    assert server.seen == []
    assert destination.failures == 0
    outcome = await executor.run(assignment(action), asyncio.Event(), ListSink())
    assert outcome.state == "succeeded"
    await executor.close()


async def test_a_message_is_not_sent_when_its_claim_is_lost_during_a_queue_outage(redis_server):
    redis_server.flush()
    rig = RedisRig(redis_server, timeout=2.0)
    queues = rig.parts().messages
    executor = QueueExecutor(Settings(queues=Queues(drivers=("x",))), queues)
    claim = Claim()
    claim.sure = True
    queues._link.lost(StoreUnavailable("away"))
    attempt = begin(executor, QueueAction(driver="x"), claim)
    await asyncio.sleep(0)
    claim.sure = False
    await eventually(lambda: claim.asked > 2)
    assert redis_server.command("XLEN", "builds_x") == ":0"
    claim.sure = True
    assert (await attempt).state == "succeeded"
    await executor.close()
    await rig.close()
