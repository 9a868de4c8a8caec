"""People see that a POST was sent twice. Followers and `expect` get only the response."""

import pytest

from everbell.core.pipelines.chains import read_parent
from everbell.domain.jobs.policies import Expect
from support.virtual.receivers import SICK, call, with_receivers


async def resent_run(world, *, batch=False, **fields):
    """Return a finished run whose first request was dropped on a reused connection."""
    earlier = await world.job("earlier", call(SICK, "ok"))
    job = await world.job("hook", call(SICK, "drops", batch=batch), **fields)
    await world.request(earlier)
    await world.clock.sleep(0.5)
    await world.request(job)
    await world.clock.sleep(2)
    [run] = await world.ledger(job)
    assert world.arrived["drops"] == [run.id, run.id]
    return run


@pytest.mark.parametrize("batch", [False, True])
@with_receivers()
async def test_the_output_shows_the_second_request(world, batch):
    run = await resent_run(world, batch=batch)

    note, response = await world.store.read_output(run.key, 1, 0, 1000)

    assert note.stream == "err"
    assert b"sending the request again" in note.data
    assert response.data == b"HTTP 200 OK\n"


@with_receivers()
async def test_a_follower_receives_only_the_response(world):
    run = await resent_run(world)

    parent = await read_parent(world.store, run.id)

    assert parent.output == "HTTP 200 OK\n"


@with_receivers()
async def test_expect_searches_only_the_response(world):
    run = await resent_run(world, expect=Expect(no_text=("again",)))

    assert run.state == "succeeded"
