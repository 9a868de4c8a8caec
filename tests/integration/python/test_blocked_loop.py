"""An async job that blocks the event loop of its node.

Each node runs in a background thread, on the real clock. A blocked node can't send heartbeats, so
another thread extends its lease (6 s by default), for up to `python.max_blocked` seconds.
"""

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


class Cluster:
    """Nodes with two jobs: the first attempt of `report` blocks, and that of `flaky` fails."""

    def __init__(self, program, database_settings):
        self._program = program
        self._database_settings = database_settings
        self.nodes = []
        self.report_attempts = []
        self.report_may_end = threading.Event()

    def start_node(self, settings=()):
        async def report():
            self.report_attempts.append(context().attempt)
            if context().attempt == 1:
                self.report_may_end.wait(250)

        def flaky():
            if context().attempt == 1:
                raise ConnectionError("the first attempt fails")

        node = self._program(settings={"node.heartbeat": 1, "engine.poll": 1, **dict(settings)})
        node.settings |= self._database_settings
        node.add(report)
        node.add(flaky, retry={"max": 1, "delay": 8})  # time to block the node before the retry
        self.nodes.append(node)
        node.start_background(delay_s=0)
        assert node.wait_background(120)
        return node

    def block(self, node):
        """Request a run of `report`, and wait until it blocks the event loop."""
        run_report = node.jobs["report"].run_now()
        threading.Thread(target=node.call, args=(run_report,)).start()
        until(lambda: self.report_attempts, 30, "the job blocks")


@pytest.fixture(params=["sqlite", POSTGRES])
def cluster(program, request):
    database_settings = {}
    if request.param == "postgres":
        server = request.getfixturevalue("postgres_server")
        database_settings["database.url"] = server.url(server.migrated_database())
    cluster = Cluster(program, database_settings)
    yield cluster
    cluster.report_may_end.set()
    for node in cluster.nodes:
        node.stop_background()


def latest_run(node, job_name):
    return node.call(node.jobs[job_name].runs())[0]


def test_a_blocked_node_keeps_its_running_job_but_hands_over_a_waiting_retry(cluster, caplog):
    # The retry of `flaky` waits on the only node, and then `report` blocks that node.
    blocked = cluster.start_node()
    blocked.jobs["flaky"].run_now_sync()
    until(lambda: latest_run(blocked, "flaky").attempt == 2, 30, "a retry waits on this node")
    cluster.block(blocked)

    # A second node starts, and runs the retry.
    other = cluster.start_node()
    lease_is_over_s = time.monotonic() + BLOCKED_S
    until(lambda: latest_run(other, "flaky").state == "succeeded", 30, "the other node retries")

    # After more than a lease, the first node is listed as blocked.
    time.sleep(max(lease_is_over_s - time.monotonic(), 0))
    reasons = {node.reason for node in other.call(other.services.store.list_nodes())}
    assert reasons == {"", "its event loop is blocked"}

    # When `report` ends, neither job has had an extra attempt.
    cluster.report_may_end.set()
    until(lambda: latest_run(other, "report").state == "succeeded", 30, "the result")
    assert cluster.report_attempts == [1]
    assert latest_run(other, "flaky").attempt == 2

    # The log names the job that blocked, and its file.
    assert f"job report ({__file__}:" in caplog.text


def test_another_node_repeats_the_blocking_job_after_max_blocked(cluster, caplog):
    short_limit = {"node.heartbeat": 0.3, "node.lease": 2, "python.max_blocked": 0.5}
    blocked = cluster.start_node(short_limit)
    cluster.block(blocked)

    cluster.start_node(short_limit)

    until(lambda: 2 in cluster.report_attempts, 30, "the other node starts a second attempt")
    until(lambda: "python.max_blocked" in caplog.text, 30, "the log names the limit")
