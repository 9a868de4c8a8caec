"""Nodes in place of `celery beat`, with real Redis and workers. Beat itself is the oracle."""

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

pytestmark = pytest.mark.requires("redis-server")

APP = "support.applications.celery_shop"
ENTRIES = 19
"""The application's whole schedule, without Celery's daily clean-up."""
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
        command = [sys.executable, "-m", *words]
        self._processes.append(subprocess.Popen(command, cwd=self.directory, env=self.env))
        return self._processes[-1]

    def start_node(self, settings=None, **ticks):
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
        return Counter(map(label_of, self.messages()))

    def senders(self):
        """Return the id of the process that has last sent each entry."""
        return {
            label_of(message): int(re.search(r"\d+", message["headers"]["origin"])[0])
            for message in reversed(self.messages())
        }

    def done(self):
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
    directory = tmp_path_factory.mktemp("beat")
    with contextlib.closing(Shop(directory, f"redis://{broker.addr}/1")) as shop:
        yield shop


@pytest.mark.parametrize("host", ["python", "django"])
def test_a_worker_gets_the_same_messages_as_from_beat(shop, oracle, host):
    if host == "django":
        oracle.use_django()
        shop.use_django()
        assert shop.start("django", "migrate").wait(60) == 0
        node = shop.start("django", "scheduled_jobs_runner")
    else:
        node = shop.start_node()
    beat = oracle.start("celery", "-A", APP, "beat")

    expected = message_of_each_entry(oracle, beat)
    assert message_of_each_entry(shop, node) == expected

    due = shop.sent()
    due["link"] = due["linked"]
    del due["delayed"], due["unregistered"]
    shop.start("celery", "-A", APP, "worker", "--pool=solo", "--without-mingle")
    until(lambda: shop.done() == due, 30, "the worker to run each task once")


def test_the_other_node_continues_after_a_kill(shop, postgres_server):
    settings = {"database.url": postgres_server.url(postgres_server.migrated_database())}
    ticks = {f"tick{number}": f"tick{number}" for number in range(24)}  # some for each node
    victim = shop.start_node(settings, **ticks)
    until(shop.sent, 30, "the first node to send")
    survivor = shop.start_node(settings, **ticks)
    until(lambda: len(set(shop.senders().values())) == 2, 30, "both nodes to send")
    shop.redis.delete("celery")
    began_s = time.monotonic()
    until(lambda: min(map(shop.sent().__getitem__, ticks)) >= 5, 30, "five rounds")
    most_sends = max(shop.sent().values())
    # One for the second that has begun, and one for a run that was already under way.
    assert most_sends <= time.monotonic() - began_s + 2

    victim.kill()
    victim.wait()
    shop.redis.delete("celery")

    until(lambda: shop.senders() == dict.fromkeys(ticks, survivor.pid), 30, "the failover")


def test_a_deployment_adds_changes_and_removes_entries(shop):
    old = shop.start_node(kept="kept", changed="before", removed="removed")
    until(lambda: len(shop.sent()) == 3, 30, "the old schedule")
    old.terminate()
    assert old.wait(60) == 0
    shop.redis.delete("celery")

    shop.start_node(kept="kept", changed="after", added="added")
    until(lambda: shop.sent()["added"] >= 3, 30, "the new schedule")

    assert set(shop.sent()) == {"kept", "after", "added"}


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
        worker.submit(send, "before").result()
        shop.redis.delete("celery")
        shop.redis.close()

        getattr(broker, fault)()
        try:
            error = worker.submit(send, "during").exception(timeout=4)
        finally:
            getattr(broker, recovery)()
        worker.submit(send, "after").result()

    assert isinstance(error, OperationalError)
    assert shop.sent() == {"after": 1}


def test_many_due_entries_leave_a_small_redis_to_the_application(shop):
    shop.redis.config_set("maxclients", 8)
    ticks = {f"tick{number}": f"tick{number}" for number in range(25)}

    shop.start_node(**ticks)

    until(lambda: min(map(shop.sent().__getitem__, ticks)) >= 3, 30, "three rounds")
    assert shop.redis.info("stats")["rejected_connections"] == 0


def test_the_guides_job_fails_while_a_queue_has_no_worker(shop):
    guide = (ROOT / "docs/how-to/replace-celery-beat.md").read_text()
    code = re.search(r"(?s)def queues_have_workers.*?(?=```)", guide)[0]
    (shop.directory / "watch.py").write_text(
        f"from {APP} import app as celery\n{code}\nqueues_have_workers()"
    )
    worker = ("celery", "-A", APP, "worker", "--pool=solo", "--without-mingle")
    shop.start(*worker, "-Q", "celery", "-n", "one")
    assert shop.start("watch").wait(60) == 1

    shop.start(*worker, "-Q", "mail", "-n", "two")

    until(lambda: shop.start("watch").wait(60) == 0, 30, "both queues to have a worker")
