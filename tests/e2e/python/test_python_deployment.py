"""The example application is redeployed and rolled back on PostgreSQL, while users keep it busy."""

import json
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

import pytest

from support.effort import EFFORT
from support.processes.nodes import until
from support.processes.web_servers import WebServer, rows

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

EXAMPLES = Path(__file__).parents[3] / "examples"
WORKERS, USERS, ROUNDS = (2, 20, 5) if EFFORT > 1 else (1, 3, 1)
SERVER = f"gunicorn --workers {WORKERS} --bind 127.0.0.1:{{port}} newsletter:web"
FIRST = (
    (EXAMPLES / "newsletter.py")
    .read_text()
    .replace('"0 6 * * *"', '"* * * * * *"')
    .replace('overlap="queue"', "")
    .replace("retry=3", 'overlap="allow", misfire="all"')  # so each slot has to run, and at once
)
SECOND = FIRST.replace("def statistics", "def invoices")
RUNS = "SELECT name, slot_us, state, attempt FROM ledger JOIN definitions USING (job_id)"


def test_the_example_passes_its_own_test(tmp_path):
    script = "import pathlib, test_newsletter; test_newsletter.test_a_week(pathlib.Path())"
    for name in ("newsletter.py", "test_newsletter.py"):
        (tmp_path / name).write_text((EXAMPLES / name).read_text())
    subprocess.run([sys.executable, "-c", script], cwd=tmp_path, check=True)
    assert "your digest" in (tmp_path / "outbox.txt").read_text()


def test_no_run_fails_is_lost_or_is_doubled(postgres_server, tmp_path):
    url = postgres_server.url(postgres_server.migrated_database())
    servers, reminders, is_over, balancer = [], [], threading.Event(), threading.Lock()

    def enabled():
        query = "SELECT name FROM jobs JOIN definitions ON job_id = id WHERE enabled"
        return {name for (name,) in rows(url, query)} & {"statistics", "invoices"}

    def keep_running(*names):
        def done():
            return Counter(name for name, _, state, _ in rows(url, RUNS) if state == "succeeded")

        before = done()
        until(lambda: all((done() - before)[name] >= ROUNDS for name in names), 30, "runs")
        assert enabled() == set(names)

    def start(name, code):
        (tmp_path / name).mkdir()
        (tmp_path / name / "newsletter.py").write_text(code)
        server = WebServer(SERVER, tmp_path / name, url, EVERBELL_NODE_HEARTBEAT="0.5")
        stack.enter_context(server)
        for user in range(USERS):
            server.request(f"/users/{user}/digest?when=*+*+*+*+*+*", "PUT")
        servers.append(server)

    def use():
        while not is_over.wait(0.5 / ROUNDS):
            with balancer:
                server = servers[len(reminders) % len(servers)]
                answer = server.request("/users/1/reminders?when=in+1s&text=Renew")
            reminders.append(json.loads(answer)["run"])

    def sent():
        texts = (path.read_text() for path in tmp_path.glob("*/outbox.txt"))
        return Counter(line.split()[0] for text in texts for line in text.splitlines())

    with ExitStack() as stack:
        start("first", FIRST)
        users = stack.enter_context(ThreadPoolExecutor(1)).submit(use)
        stack.callback(is_over.set)
        for name, code, job in (("second", SECOND, "invoices"), ("back", FIRST, "statistics")):
            start(name, code)
            keep_running("statistics", "invoices")
            with balancer:
                earlier = servers.pop(0)
            earlier.stop()
            until(lambda: enabled() == {job}, 30, "the other job is retired")
            keep_running(job)
        is_over.set()
        users.result()
        until(lambda: sent().keys() >= set(reminders), 30, "each reminder is sent")
        servers[0].stop()
    _check_ledger(url, sent())


def _check_ledger(url, sent):
    runs = sorted(rows(url, RUNS))
    print(Counter((name.partition(":")[0], state) for name, _, state, _ in runs))
    assert set(sent.values()) == {1}
    assert len(sent) == sum(state == "succeeded" for _, _, state, _ in runs)
    assert {(state, attempt) for _, _, state, attempt in runs} <= {
        ("succeeded", 1),
        ("skipped", 1),  # after its last node had stopped
        ("queued", 1),  # at the very end
    }
    for job in {name for name, *_ in runs} - {"reminder"}:
        slots = [slot for name, slot, state, _ in runs if (name, state) == (job, "succeeded")]
        gaps = sum(later - earlier > 1_000_000 for earlier, later in pairwise(slots))
        assert gaps <= (job == "statistics"), f"{job} pauses only while no node declares it"
