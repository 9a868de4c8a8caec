"""Which states of runs the subscribers of the control bus receive."""

from unittest.mock import Mock

import pytest

from everbell.domain.errors import StoreError
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.runs import events
from everbell.usecases.runs.events import RunEvents, Subscriber


async def followed(world, subscribers, *steps):
    """Let some subscribers follow the runs while each step is followed by a poll."""
    feed = RunEvents(world.services)
    for one in subscribers:
        feed.add(one)

    async def end():
        for one in subscribers:
            feed.remove(one)

    world.clock.on_sleep = [*steps, end]
    await feed._polling


def shown(lines):
    return [(run.job, run.state) for run in lines]


async def test_each_state_is_sent_once_to_clients_with_access(memory_world):
    world = memory_world
    await world.local.post("/projects", {"name": "other"})
    ours = await world.job(name="ours")
    theirs = await world.job(name="theirs", project="other")
    started = []

    async def start():
        for job in (ours, theirs):
            run = await world.local.post(f"/jobs/{job['id']}/runs")
            started.append(run.data["id"])

    async def cancel():
        await world.local.post(f"/runs/{started[0]}/cancel")

    async def nothing():
        pass

    every, bound, one = [], [], []
    other = Actor(name="other", scopes=("read",), project_id=theirs["project_id"])
    subscribers = [
        Subscriber(LOCAL, None, every.append),
        Subscriber(other, None, bound.append),
        Subscriber(LOCAL, ours["id"], one.append),
    ]
    await followed(world, subscribers, start, nothing, cancel, nothing)
    assert shown(every) == [("ours", "queued"), ("theirs", "queued"), ("ours", "cancelled")]
    assert shown(bound) == [("theirs", "queued")]
    assert shown(one) == [("ours", "queued"), ("ours", "cancelled")]


async def test_old_runs_are_not_sent_again(memory_world, monkeypatch):
    monkeypatch.setattr(events, "WINDOW", 1)
    world = memory_world
    old, new = await world.job(name="old"), await world.job(name="new")
    for job in (old, new):
        run = await world.local.post(f"/jobs/{job['id']}/runs")
        await world.local.post(f"/runs/{run.data['id']}/cancel")
        world.clock.us += 1_000_000

    async def delete():
        await world.local.delete(f"/jobs/{new['id']}")

    lines = []
    await followed(world, [Subscriber(LOCAL, None, lines.append)], delete)
    assert lines == []


async def test_a_run_is_followed_to_its_end_behind_many_later_ones(memory_world, monkeypatch):
    monkeypatch.setattr(events, "WINDOW", 1)
    world = memory_world
    job = await world.job(name="long")
    first = (await world.local.post(f"/jobs/{job['id']}/runs")).data["id"]

    async def later():
        world.clock.us += 1_000_000
        await world.local.post(f"/jobs/{job['id']}/runs")

    async def cancel():
        await world.local.post(f"/runs/{first}/cancel")

    lines = []
    await followed(world, [Subscriber(LOCAL, None, lines.append)], later, cancel)
    assert [state for _, state in shown(lines)] == ["queued", "queued", "cancelled"]


async def test_old_runs_are_read_only_now_and_then(memory_world, monkeypatch):
    world, store = memory_world, memory_world.store
    job = await world.job()
    run = await world.local.post(f"/jobs/{job['id']}/runs")
    await world.local.post(f"/runs/{run.data['id']}/cancel")
    world.clock.us += 10_000_000
    read, list_runs = [], store.list_runs

    async def counted(*args):
        found = await list_runs(*args)
        read.extend(found)
        return found

    async def nothing():
        pass

    monkeypatch.setattr(store, "list_runs", counted)
    await followed(world, [Subscriber(LOCAL, None, lambda _: None)], *[nothing] * 39)
    assert len(read) == 2, "10 seconds, with a sweep every 5"


@pytest.mark.parametrize("disturbance", ["outage", "subscriber"])
async def test_the_end_of_an_old_run_is_not_lost(memory_world, monkeypatch, disturbance):
    world = memory_world
    job = await world.job()
    run_id = (await world.local.post(f"/jobs/{job['id']}/runs")).data["id"]
    world.clock.us += 60_000_000
    lines = []
    subscriber = Subscriber(LOCAL, None, lines.append)
    feed = RunEvents(world.services)
    feed.add(subscriber)
    get_run = world.store.get_run

    async def cancel():
        await world.local.post(f"/runs/{run_id}/cancel")
        if disturbance == "outage":
            monkeypatch.setattr(world.store, "get_run", Mock(side_effect=StoreError("down")))
        else:
            other = Subscriber(LOCAL, None, Mock())
            feed.add(other)
            feed.remove(other)

    async def recover():
        monkeypatch.setattr(world.store, "get_run", get_run)

    async def end():
        feed.remove(subscriber)

    world.clock.on_sleep = [cancel, recover, end]
    await feed._polling
    assert [run.state for run in lines] == ["queued", "cancelled"]
