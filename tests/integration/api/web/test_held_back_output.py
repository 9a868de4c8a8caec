"""A log that has reached the part which is held back says so, in the API and on the run's page.

Here `execution.output_bytes` is 20, so a running attempt stores only its first 10 bytes.
"""

import json

import pytest

from everbell.config.schema import Execution
from everbell.ports.store import OutputChunk, Verdict
from support.contracts.making import end

NOTE = "x-everbell-output-note"
FIRST_HALF = b"0123456789"
WILL_FOLLOW = "until the attempt ends"
WAS_LOST = "was lost"


@pytest.fixture
def world(world):
    return type(world)(world.store, execution=Execution(output_bytes=20))


async def running(world, output):
    job = await world.job()
    await world.local.post(f"/jobs/{job['id']}/runs")
    [run] = await world.store.take_queued("node-1", world.clock.us, 1)
    await world.store.mark_running([(run, world.clock.us)])
    await world.store.append_output([OutputChunk(run.key, 1, 0, "out", world.clock.us, output)])
    return await world.store.get_run(run.key)


async def finish(world, run, **result):
    await world.store.finish([end(run, finished_us=world.clock.us, **result)], world.clock.us)


async def lose(world, run, state="lost"):
    await world.store.recover([Verdict(run, state, "node_died")], world.clock.us)


async def followed(world, run):
    """Return the data of the stream's `output` events."""
    response = await world.local.get(f"/runs/{run.id}/output?follow=1")
    events = [block for block in response.text.split("\n\n") if block.startswith("event: output")]
    return [json.loads(event.partition("data: ")[2]) for event in events]


async def test_a_running_attempt_has_a_note_beside_its_unchanged_output(world):
    run = await running(world, FIRST_HALF)

    response = await world.local.get(f"/runs/{run.id}/output")

    assert response.body == FIRST_HALF
    assert "execution.output_bytes" in response.headers[NOTE]
    assert WILL_FOLLOW in response.headers[NOTE]


async def test_shorter_output_has_no_note(world):
    run = await running(world, FIRST_HALF[:-1])

    response = await world.local.get(f"/runs/{run.id}/output")

    assert NOTE not in response.headers


async def test_a_finished_run_has_no_note(world):
    run = await running(world, FIRST_HALF)
    await finish(world, run)

    response = await world.local.get(f"/runs/{run.id}/output")

    assert NOTE not in response.headers


@pytest.mark.parametrize("state", ["lost", "queued"], ids=["given up", "taken over"])
async def test_a_lost_attempt_does_not_promise_the_rest(world, state):
    run = await running(world, FIRST_HALF)
    await lose(world, run, state)

    response = await world.local.get(f"/runs/{run.id}/output?attempt=1")

    assert "execution.output_bytes" in response.headers[NOTE]
    assert WAS_LOST in response.headers[NOTE]
    assert WILL_FOLLOW not in response.headers[NOTE]


async def test_a_failed_attempt_has_no_note_while_its_retry_waits(world):
    run = await running(world, FIRST_HALF)
    await finish(world, run, state="failed", next_due_us=world.clock.us)

    response = await world.local.get(f"/runs/{run.id}/output?attempt=1")

    assert NOTE not in response.headers


async def test_a_stream_has_the_note_once_in_an_event_without_text(world):
    run = await running(world, FIRST_HALF)

    async def nothing():
        pass

    world.clock.on_sleep = [nothing, nothing, lambda: finish(world, run)]

    output, noted = await followed(world, run)

    assert "note" not in output
    assert noted["text"] == ""
    assert WILL_FOLLOW in noted["note"]


async def test_a_stream_takes_back_its_promise_when_the_attempt_is_lost(world):
    run = await running(world, FIRST_HALF)
    world.clock.on_sleep = [lambda: lose(world, run)]

    events = await followed(world, run)

    assert WAS_LOST in events[-1]["note"]


@pytest.mark.parametrize("headers", [{}, {"x-everbell-refresh": "now"}], ids=["opened", "live"])
async def test_the_page_of_a_running_attempt_has_the_note(world, admin, headers):
    run = await running(world, FIRST_HALF)

    page = await admin.open(f"runs/{run.id}", headers=headers)

    assert "execution.output_bytes" in page.text


async def test_the_page_of_a_finished_run_has_no_note(world, admin):
    run = await running(world, FIRST_HALF)
    await finish(world, run)

    page = await admin.open(f"runs/{run.id}")

    assert "execution.output_bytes" not in page.text
