"""Nodes in place of `celery beat`, with real Redis and workers. Beat itself is the oracle.

Each entry in the schedule of the application, `celery_shop`, is due every second. The first
argument of its task is a label, which identifies the entry's messages. A worker that runs a task
writes that label to the file `done`. Until a worker starts, all messages stay in Redis.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import pytest
import redis
from celery import Celery
from kombu.exceptions import OperationalError

from everbell.compat.celery_beat import as_entry
from everbell.integrations.celery import sending
from support.manual.pages import ROOT
from support.offline.loopback_only import python_path
from support.processes.nodes import until
from support.servers.redis_server import RedisServer

pytestmark = [pytest.mark.environment("celery"), pytest.mark.requires("redis-server")]

APP = "support.applications.celery_shop"
ENTRIES = 19
"""The application's whole schedule, without Celery's daily clean-up."""
WORKER = ("celery", "-A", APP, "worker", "--pool=solo", "--without-mingle")
DJANGO_SETTINGS = f"""
SECRET_KEY = "for-tests-only"
USE_TZ = True
INSTALLED_APPS = ["everbell.django"]
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}}}
SCHEDULED_JOBS_CELERY = "{APP}.app"
CELERY_TIMEZONE = "Asia/Tokyo"
CELERY_TASK_DEFAULT_PRIORITY = 9
"""


class Shop:
    """The application's processes in one directory, with one database of Redis."""

    def __init__(self, directory, url):
        self.directory = directory
        self.redis = redis.Redis.from_url(url)
        self.env = os.environ | {"SHOP_REDIS": url, "C_FORCE_ROOT": "1"}  # root may read pickles
        self.env["PYTHONPATH"] = python_path(ROOT / "src", ROOT / "tests")
        self.env.pop("DJANGO_SETTINGS_MODULE", None)
        self._processes = []

    def start(self, *words):
        """Start `python -m` with these arguments."""
        command = [sys.executable, "-m", *words]
        self._processes.append(subprocess.Popen(command, cwd=self.directory, env=self.env))
        return self._processes[-1]

    def start_node(self, settings=None, **ticks):
        """Start a node. Arguments `entry_name=label` replace the application's schedule."""
        if ticks:
            self.env["SHOP_TICKS"] = json.dumps(ticks)
        return self.start(APP, json.dumps(settings or {}))

    def use_django(self):
        (self.directory / "settings.py").write_text(DJANGO_SETTINGS)
        self.env["DJANGO_SETTINGS_MODULE"] = "settings"

    def messages(self):
        """Return the waiting messages, each with the name of its list in Redis."""
        return [
            json.loads(message) | {"list": key}
            for key in self.redis.scan_iter(_type="list", count=1000)
            for message in self.redis.lrange(key, 0, -1)
        ]

    def sent(self):
        """Return the number of waiting messages for each label."""
        return Counter(map(label_of, self.messages()))

    def wait_for_rounds(self, labels, rounds):
        """Wait until each of these labels has been sent at least so many times."""

        def fewest_sends():
            sent = self.sent()
            return min(sent[label] for label in labels)

        until(lambda: fewest_sends() >= rounds, 30, f"{rounds} rounds")

    def empty_default_queue(self):
        self.redis.delete("celery")

    def senders(self):
        """Return the id of the process that has last sent each entry."""
        return {
            label_of(message): int(re.search(r"\d+", message["headers"]["origin"])[0])
            for message in reversed(self.messages())
        }

    def done(self):
        """Return how often a worker has run the task of each label."""
        return Counter((self.directory / "done").read_text().split())

    def close(self):
        for process in self._processes:
            process.kill()
            process.wait()
        self.redis.close()


def label_of(message):
    return re.search(r"\w+", message["headers"]["argsrepr"])[0]


def comparable(message):
    """Replace what differs between any two messages: ids, the sender and the current time."""
    headers = message["headers"]
    headers["origin"] = re.sub(r"\d+", "PID", headers["origin"], count=1)
    for name in ("eta", "expires"):
        if headers[name]:
            at = datetime.fromisoformat(headers[name])
            # The application's delays are multiples of five minutes.
            headers[name] = (round((at.timestamp() - time.time()) / 300), at.utcoffset())
    text = json.dumps(message, default=str).replace(headers["id"], "TASK_ID")
    return json.loads(re.sub(r"\w{8}(-\w{4}){3}-\w{12}", "UUID", text))


def message_of_each_entry(shop, sender):
    """Let a process send every entry, kill it, and return a comparable message for each label."""
    until(lambda: len(shop.sent()) >= ENTRIES, 30, "a message of each entry")
    sender.kill()
    sender.wait()
    return {label_of(message): comparable(message) for message in shop.messages()}


@pytest.fixture
def broker():
    with contextlib.closing(RedisServer()) as server:
        yield server


@pytest.fixture
def shop(broker, tmp_path):
    with contextlib.closing(Shop(tmp_path, f"redis://{broker.addr}/0")) as shop:
        yield shop


@pytest.fixture
def oracle(broker, tmp_path_factory):
    """A second copy of the application, for the real `celery beat`."""
    directory = tmp_path_factory.mktemp("beat")
    with contextlib.closing(Shop(directory, f"redis://{broker.addr}/1")) as shop:
        yield shop


def start_python_node(shop, oracle):
    return shop.start_node()


def start_django_node(shop, oracle):
    """Make both copies of the application Django projects, and start the runner of `shop`."""
    oracle.use_django()
    shop.use_django()
    assert shop.start("django", "migrate").wait(60) == 0
    return shop.start("django", "scheduled_jobs_runner")


def ticks_named_after_their_labels(count):
    return {f"tick{number}": f"tick{number}" for number in range(count)}


@pytest.mark.parametrize("start", [start_python_node, start_django_node], ids=["python", "django"])
def test_a_worker_gets_the_same_messages_as_from_beat(shop, oracle, start):
    node = start(shop, oracle)
    beat = oracle.start("celery", "-A", APP, "beat")

    # For each entry, the node sends the same message as beat.
    from_beat = message_of_each_entry(oracle, beat)
    from_node = message_of_each_entry(shop, node)
    assert from_node == from_beat

    # A worker runs one task for each of the node's messages, except for three entries.
    expected = shop.sent()
    expected["link"] = expected["linked"]  # each task "linked" also starts a task "link"
    del expected["delayed"]  # it has a countdown of one hour
    del expected["unregistered"]  # it goes to a queue that the worker doesn't read
    shop.start(*WORKER)
    until(lambda: shop.done() == expected, 30, "the worker to run each task once")


def test_two_nodes_send_each_entry_once_and_one_takes_over_after_a_kill(shop, postgres_server):
    # Two nodes share a schedule, which is long enough to give each of them some entries.
    settings = {"database.url": postgres_server.url(postgres_server.migrated_database())}
    ticks = ticks_named_after_their_labels(24)
    victim = shop.start_node(settings, **ticks)
    until(shop.sent, 30, "the first node to send")
    survivor = shop.start_node(settings, **ticks)
    until(lambda: len(set(shop.senders().values())) == 2, 30, "both nodes to send")

    # Together, they send no entry more often than once a second.
    shop.empty_default_queue()
    began_s = time.monotonic()
    shop.wait_for_rounds(ticks, rounds=5)
    most_sends = max(shop.sent().values())
    elapsed_s = time.monotonic() - began_s
    allowance = 2  # for the second that has begun, and for a run that was already under way
    assert most_sends <= elapsed_s + allowance

    # After the kill of one node, the other sends every entry.
    victim.kill()
    victim.wait()
    shop.empty_default_queue()
    all_from_survivor = dict.fromkeys(ticks, survivor.pid)
    until(lambda: shop.senders() == all_from_survivor, 30, "the failover")


@pytest.mark.deep
def test_a_deployment_adds_changes_and_removes_entries(shop):
    old = shop.start_node(kept="kept", changed="before", removed="removed")
    until(lambda: len(shop.sent()) == 3, 30, "the old schedule")
    old.terminate()
    assert old.wait(60) == 0
    shop.empty_default_queue()

    shop.start_node(kept="kept", changed="after", added="added")
    until(lambda: shop.sent()["added"] >= 3, 30, "the new schedule")

    assert set(shop.sent()) == {"kept", "after", "added"}


@pytest.mark.deep
@pytest.mark.parametrize("stores_results", [False, True])
@pytest.mark.parametrize(("fault", "recovery"), [("kill", "start"), ("freeze", "thaw")])
def test_a_send_gives_up_soon_and_works_after_an_outage(
    broker, shop, monkeypatch, *, fault, recovery, stores_results
):
    monkeypatch.setattr(sending, "SOCKET_TIMEOUT_S", 1)
    url = shop.env["SHOP_REDIS"]
    celery = Celery(broker=url, backend=url if stores_results else None, set_as_current=False)

    def send(label):
        entry = as_entry(celery, label, {"task": "plain", "schedule": 1, "args": [label]})
        sending.Sender(celery).send(entry)

    # One thread, because each has its own connection to the result backend.
    with celery, ThreadPoolExecutor(1) as worker:
        # A first send opens the connections.
        worker.submit(send, "before").result()
        shop.empty_default_queue()
        shop.redis.close()

        # Redis is killed or frozen, and a send must give up within four seconds.
        getattr(broker, fault)()
        try:
            error = worker.submit(send, "during").exception(timeout=4)
        finally:
            getattr(broker, recovery)()

        # Redis is back.
        worker.submit(send, "after").result()

    assert isinstance(error, OperationalError)
    assert shop.sent() == {"after": 1}


@pytest.mark.deep
def test_many_due_entries_leave_a_small_redis_to_the_application(shop):
    shop.redis.config_set("maxclients", 8)
    ticks = ticks_named_after_their_labels(25)

    shop.start_node(**ticks)

    shop.wait_for_rounds(ticks, rounds=3)
    assert shop.redis.info("stats")["rejected_connections"] == 0


@pytest.mark.deep
def test_the_guides_job_fails_while_a_queue_has_no_worker(shop):
    # The script `watch` calls the guide's job, which expects workers for "celery" and "mail".
    guide = (ROOT / "docs/how-to/replace-celery-beat.md").read_text()
    code = re.search(r"(?s)def queues_have_workers.*?(?=```)", guide)[0]
    (shop.directory / "watch.py").write_text(
        f"from {APP} import app as celery\n{code}\nqueues_have_workers()"
    )

    # It fails while "mail" has no worker.
    shop.start(*WORKER, "-Q", "celery", "-n", "one")
    assert shop.start("watch").wait(60) == 1

    # It succeeds once both queues have one.
    shop.start(*WORKER, "-Q", "mail", "-n", "two")
    until(lambda: shop.start("watch").wait(60) == 0, 30, "both queues to have a worker")
