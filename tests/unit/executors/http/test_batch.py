"""The runs of a batch get their outcome, whatever happens to one of them."""

import asyncio

from yarl import URL

from everbell.domain.jobs.actions import HttpAction
from everbell.domain.run import Outcome
from everbell.executors.http.batch import BatchedRun, Chunk
from everbell.executors.http.rules import CheckedRequest
from support.contracts.executor_contract import ListSink, assignment


async def test_a_run_that_is_interrupted_as_the_response_arrives_does_not_affect_the_others():
    action, done = HttpAction(url="http://example.com", batch=True), Outcome(state="succeeded")
    chunk = Chunk(assignment(action), CheckedRequest(URL(action.url), bool), None)
    first, second = (BatchedRun(assignment(action), b"{}", ListSink()) for _ in range(2))
    chunk.add(first)
    chunk.add(second)
    sent = asyncio.get_running_loop().create_future()
    sent.set_result(done)
    first.ended.cancel()  # as the cancellation of its task does, a turn before it leaves the chunk
    chunk.end(sent)
    assert second.ended.result() == done
