"""Which states of runs the subscribers of the control bus receive.

The feed polls the store, and sleeps 0.25 s of virtual time between two polls. A *step* is what a
test does during one such sleep. No node is up, so a run stays queued until it is cancelled.
"""

from functools import partial
from unittest.mock import Mock

import pytest

from everbell.domain.errors import StoreError
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.runs import events
from everbell.usecases.runs.events import RunEvents, Subscriber

SEC = 1_000_000


@pytest.fixture
def feed(memory_world):
    return RunEvents(memory_world.services)


@pytest.fixture
def follow(memory_world, feed):
    async def follow(subscribers, *, steps):
        """Subscribe, let the feed poll once and then again after each step, and unsubscribe."""
        for subscriber in subscribers:
            feed.add(subscriber)

        async def unsubscribe():
            for subscriber in subscribers:
                feed.remove(subscriber)

        memory_world.clock.on_sleep = [*steps, unsubscribe]
        await feed._polling

    return follow


@pytest.fixture
def polls_list_only_the_newest_run(monkeypatch):
    monkeypatch.setattr(events, "WINDOW", 1)


def new_subscriber(actor=LOCAL, job_id=None):
    """Return a subscriber, and the list that collects the (job, state) of each of its events."""
    received = []
    return Subscriber(actor, job_id, lambda run: received.append((run.job, run.state))), received


async def request_run(world, job):
    response = await world.local.post(f"/jobs/{job['id']}/runs")
    return response.data["id"]


async def cancel(world, run_id):
    await world.local.post(f"/runs/{run_id}/cancel")


async def add_ended_run(world, job):
    await cancel(world, await request_run(world, job))


async def do_nothing():
    pass


async def test_each_state_is_sent_once_to_clients_with_access(memory_world, follow):
    await memory_world.local.post("/projects", {"name": "other"})
    ours = await memory_world.job(name="ours")
    theirs = await memory_world.job(name="theirs", project="other")
    other_actor = Actor(name="other", scopes=("read",), project_id=theirs["project_id"])
    of_everything, sent_of_everything = new_subscriber()
    of_other_project, sent_of_other_project = new_subscriber(actor=other_actor)
    of_our_job, sent_of_our_job = new_subscriber(job_id=ours["id"])
    run_ids = {}

    async def request_both():
        run_ids["ours"] = await request_run(memory_world, ours)
        await request_run(memory_world, theirs)

    async def cancel_ours():
        await cancel(memory_world, run_ids["ours"])

    await follow(
        [of_everything, of_other_project, of_our_job],
        steps=[request_both, do_nothing, cancel_ours, do_nothing],
    )

    assert sent_of_everything == [("ours", "queued"), ("theirs", "queued"), ("ours", "cancelled")]
    assert sent_of_other_project == [("theirs", "queued")]
    assert sent_of_our_job == [("ours", "queued"), ("ours", "cancelled")]


async def test_a_run_that_ended_before_the_subscription_is_not_sent_when_a_later_poll_finds_it(
    memory_world, follow, polls_list_only_the_newest_run
):
    older = await memory_world.job(name="old")
    newer = await memory_world.job(name="new")
    for job in (older, newer):
        await add_ended_run(memory_world, job)
        memory_world.clock.us += SEC
    subscriber, sent = new_subscriber()

    async def uncover_older_run():
        """The first poll lists only the newer run. Delete it, so the second lists the older one."""
        await memory_world.local.delete(f"/jobs/{newer['id']}")

    await follow([subscriber], steps=[uncover_older_run])

    assert sent == []


async def test_a_run_is_followed_to_its_end_although_later_runs_fill_the_list(
    memory_world, follow, polls_list_only_the_newest_run
):
    job = await memory_world.job(name="long")
    first_run = await request_run(memory_world, job)
    subscriber, sent = new_subscriber()

    async def request_later_run():
        memory_world.clock.us += SEC
        await request_run(memory_world, job)

    cancel_first_run = partial(cancel, memory_world, first_run)

    await follow([subscriber], steps=[request_later_run, cancel_first_run])

    assert sent == [("long", "queued"), ("long", "queued"), ("long", "cancelled")]


async def test_an_old_run_is_read_only_every_five_seconds(memory_world, follow, monkeypatch):
    await add_ended_run(memory_world, await memory_world.job())
    memory_world.clock.us += 10 * SEC
    subscriber, _ = new_subscriber()
    runs_read = []
    list_runs = memory_world.store.list_runs

    async def list_and_record(*args):
        found = await list_runs(*args)
        runs_read.extend(found)
        return found

    monkeypatch.setattr(memory_world.store, "list_runs", list_and_record)
    polls_in_ten_seconds = 40

    await follow([subscriber], steps=[do_nothing] * (polls_in_ten_seconds - 1))

    assert len(runs_read) == 2  # by the polls at 0 s and at 5 s


@pytest.fixture
async def old_run(memory_world):
    """The id of a run of `slow` that has waited for a minute. Once it ends, polls don't list it."""
    run_id = await request_run(memory_world, await memory_world.job(name="slow"))
    memory_world.clock.us += 60 * SEC
    return run_id


async def test_the_end_of_an_old_run_survives_an_outage(memory_world, follow, old_run, monkeypatch):
    subscriber, sent = new_subscriber()
    get_run = memory_world.store.get_run

    async def cancel_and_break_store():
        await cancel(memory_world, old_run)
        monkeypatch.setattr(memory_world.store, "get_run", Mock(side_effect=StoreError("down")))

    async def restore_store():
        monkeypatch.setattr(memory_world.store, "get_run", get_run)

    await follow([subscriber], steps=[cancel_and_break_store, restore_store])

    assert sent == [("slow", "queued"), ("slow", "cancelled")]


async def test_the_end_of_an_old_run_survives_a_new_subscriber(memory_world, feed, follow, old_run):
    subscriber, sent = new_subscriber()

    async def cancel_and_let_another_subscriber_come_and_go():
        await cancel(memory_world, old_run)
        other, _ = new_subscriber()
        feed.add(other)
        feed.remove(other)

    await follow([subscriber], steps=[cancel_and_let_another_subscriber_come_and_go, do_nothing])

    assert sent == [("slow", "queued"), ("slow", "cancelled")]
