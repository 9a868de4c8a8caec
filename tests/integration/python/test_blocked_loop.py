"""An async job that blocks the event loop of its node."""

import threading
import time

import pytest

from everbell import context
from support.effort import EFFORT
from support.processes.nodes import until

pytestmark = pytest.mark.slow

BLOCKED_S = 60 if EFFORT > 1 else 9
"""Longer than a lease, and the time in which other nodes notice its end."""
POSTGRES = pytest.param("postgres", marks=[pytest.mark.requires("postgres"), pytest.mark.deep])


@pytest.fixture(params=["sqlite", POSTGRES])
def start(program, request):
    """Return a function that starts a node, whose job `report` blocks at its first attempt."""
    apps, may_end, attempts, database = [], threading.Event(), [], {}
    if request.param == "postgres":
        server = request.getfixturevalue("postgres_server")
        database["database.url"] = server.url(server.migrated_database())

    async def report():
        attempts.append(context().attempt)
        if context().attempt == 1:
            may_end.wait(250)

    def flaky():
        return 1 / (context().attempt - 1) and context().node

    def start(**settings):
        app = program(settings={"node.heartbeat": 1, "engine.poll": 1, **settings})
        app.settings |= database
        app.add(report)
        app.add(flaky, retry={"max": 1, "delay": 8})
        apps.append(app)
        app.start_background(delay_s=0)
        assert app.wait_background(120)
        return app

    def block(app):
        run = app.jobs["report"].run_now()
        threading.Thread(target=app.call, args=(run,)).start()
        until(lambda: attempts, 30, "the job blocks")

    start.block, start.may_end, start.attempts = block, may_end, attempts
    yield start
    may_end.set()
    for app in apps:
        app.stop_background()


def latest(app, name):
    return app.call(app.jobs[name].runs())[0]


def test_it_runs_once_and_other_nodes_take_what_has_not_started(start, caplog):
    blocked = start()
    blocked.jobs["flaky"].run_now_sync()
    until(lambda: latest(blocked, "flaky").attempt == 2, 30, "a retry waits on this node")
    start.block(blocked)
    other, begun = start(), time.monotonic()
    until(lambda: latest(other, "flaky").state == "succeeded", 30, "the other node retries")
    time.sleep(max(begun + BLOCKED_S - time.monotonic(), 0))
    nodes = other.call(other.services.store.list_nodes())
    assert {node.reason for node in nodes} == {"", "its event loop is blocked"}
    start.may_end.set()
    until(lambda: latest(other, "report").state == "succeeded", 30, "the result")
    assert start.attempts == [1]
    assert latest(other, "flaky").attempt == 2
    assert f"job report ({__file__}:" in caplog.text


def test_other_nodes_take_over_after_the_limit(start, caplog):
    quick = {"node.heartbeat": 0.3, "node.lease": 2, "python.max_blocked": 0.5}
    start.block(start(**quick))
    start(**quick)
    until(lambda: 2 in start.attempts, 30, "the takeover")
    until(lambda: "python.max_blocked" in caplog.text, 30, "the error")
