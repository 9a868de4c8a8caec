"""A node copes with a Redis server that is flushed, restarted, frozen or configured differently.

Each of these calls on the fixture `rig` connects like another node, to one shared server:

- `process()` returns the queue in which a node *offers* keys of runs, and workers *take* them.
  `run_keys(count, first)` makes such keys, and `gather(queue, count)` takes that many.
- `messages()` returns the queues for other programs; `message(number)` goes to "builds_a".
- `bell()` returns the channel for wake-ups, and `registry()` the list of processes.
- `parts(**settings)` returns all four, as `ready`, `messages`, `wakeups` and `registry`.
"""

import asyncio
import logging
import re
import statistics
import time
from pathlib import Path
from typing import NamedTuple

import pytest
from cryptography.hazmat.primitives import serialization

from everbell.config.schema import Redis, RedisTls
from everbell.domain.errors import ConfigError
from everbell.domain.run import RunKey
from everbell.ports.registry import ProcessInfo
from everbell.queues.redis import open_redis
from everbell.system import SystemClock
from support.contracts.queue_hints import Counter, message
from support.contracts.queue_offers import flat, gather, run_keys
from support.eventually import eventually
from support.processes.free_ports import free_port
from support.servers.redis_server import RedisServer
from support.virtual.queue_rigs import RedisRig

pytestmark = pytest.mark.requires("redis-server")

OFFERS = "everbell:jobs"
WORKERS = "everbell:processed"
"""The stream of offers, and the consumer group that reads it."""
PROCESSES = "everbell:processes"
STORED = ""
"""`put` returns a problem for each message. A stored message has none."""


@pytest.fixture
async def rig(redis):
    opened = RedisRig(redis)
    yield opened
    redis.thaw()
    await opened.close()


def integer_reply(server, *command):
    """Run a command that returns an integer, which Redis sends as ":12"."""
    return int(server.command(*command).removeprefix(":"))


async def notify_until_heard(wakeups, listener):
    async def is_heard():
        await wakeups.notify()
        return listener.count > 0

    await eventually(is_heard)


class Health(NamedTuple):
    is_healthy: bool
    problem: str


async def health_with(settings):
    """Connect with these settings, and return what a probe finds."""
    parts = open_redis(settings, SystemClock(), "node-x")
    try:
        await parts.probe()
        return Health(parts.healthy, parts.problem)
    finally:
        await parts.close()


# --- flushes, restarts and pauses -----------------------------------------------------------------


async def test_flushing_costs_nothing_but_what_was_in_it(rig):
    scheduler, worker = await rig.process(), await rig.process()
    await scheduler.offer(run_keys(3))
    await gather(worker, 3)

    # The server is flushed while the worker waits. Its current or next read gets the new offers.
    waiting = asyncio.ensure_future(worker.take(10, wait_s=5.0))
    await asyncio.sleep(0.05)
    rig.server.flush()
    await asyncio.sleep(0.05)
    assert scheduler.healthy
    await scheduler.offer(run_keys(2, first=10))
    taken = flat(await waiting) or await gather(worker, 2)
    assert taken == run_keys(2, first=10)

    # The server is flushed between two reads.
    rig.server.flush()
    await scheduler.offer(run_keys(2, first=20))
    assert await gather(worker, 2) == run_keys(2, first=20)


async def test_offers_reach_a_worker_again_after_a_restart(rig):
    scheduler, worker = await rig.process(), await rig.process()
    await scheduler.offer(run_keys(1))
    await gather(worker, 1)

    rig.server.restart()

    # Offers are dropped until the node has reconnected, so keep offering new ones.
    job_id = 100
    async with asyncio.timeout(30):
        while True:
            job_id += 1
            await scheduler.offer([RunKey(1, job_id)])
            if await worker.take(10, wait_s=0.1):
                break
    assert scheduler.healthy


async def test_an_idle_connection_that_the_server_closed_is_not_used(rig):
    queues = await rig.messages()
    assert await queues.put([message(1)]) == [STORED]

    rig.server.restart()
    await asyncio.sleep(0.05)

    assert await queues.put([message(2)]) == [STORED]


async def test_a_frozen_server_does_not_block_the_node(rig):
    timeout_s = 0.3
    queue = rig.parts(timeout=timeout_s).ready
    await queue.offer(run_keys(1))
    await gather(queue, 1)

    # Offers return at once, before and after the node has noticed the timeout.
    rig.server.freeze()
    offer_durations = []
    while queue.healthy or len(offer_durations) < 50:
        before = time.monotonic()
        await queue.offer(run_keys(5))
        await asyncio.sleep(0.001)
        offer_durations.append(time.monotonic() - before)
    assert statistics.median(offer_durations) < timeout_s, "offers wait for the server"
    assert "redis.timeout" in queue.problem

    # A worker gets nothing, but it does wait.
    before = time.monotonic()
    assert await queue.take(1, wait_s=0.2) == []
    assert time.monotonic() - before > 0.1, "workers would spin in a busy loop"

    # After the thaw, a new offer arrives. Offers that were sent earlier may come first.
    rig.server.thaw()
    await eventually(lambda: queue.healthy)
    [new_key] = run_keys(1, first=70)
    await queue.offer([new_key])
    while new_key not in await gather(queue, 1):
        pass


async def test_a_paused_server_is_waited_for_within_the_timeout(rig):
    queues = rig.parts(timeout=10).messages

    rig.server.command("CLIENT", "PAUSE", 300, "WRITE")  # in milliseconds

    assert await queues.put([message(1)]) == [STORED]
    assert queues.problem == ""


async def test_a_put_that_times_out_says_that_the_message_may_have_been_stored(rig):
    other_node = await rig.messages()
    assert await other_node.put([message(1)]) == [STORED]
    queues = rig.parts(timeout=0.2).messages

    rig.server.command("CLIENT", "PAUSE", 600, "WRITE")  # in milliseconds
    [problem] = await queues.put([message(2)])
    assert "may have been stored" in problem

    # After the pause, the node can send the message again.
    async def is_stored():
        return await queues.put([message(2)]) == [STORED]

    await eventually(is_stored)
    assert queues.problem == ""
    stored_ids = {message_id for message_id, _ in await rig.stored("builds_a")}
    assert stored_ids == {message(1).id, message(2).id}


async def test_the_reply_to_a_cancelled_call_does_not_reach_a_later_call(rig):
    queues, registry = await rig.messages(), await rig.registry()
    rig.server.command("CLIENT", "PAUSE", 200)  # in milliseconds
    calls = [asyncio.ensure_future(queues.put([message(number)])) for number in range(5)]
    await asyncio.sleep(0.05)

    for call in calls[::2]:
        call.cancel()
    await asyncio.gather(*calls, return_exceptions=True)

    assert await queues.put([message(9)]) == [STORED]
    assert list(await registry.members()) == []


async def test_a_listener_hears_again_after_a_restart(rig):
    sender, receiver = await rig.bell(), await rig.bell()
    listener = Counter()
    receiver.listen(listener)
    await asyncio.sleep(0.1)

    rig.server.restart()
    await notify_until_heard(sender, listener)

    # Reconnecting calls the listener too, so check with one more notification.
    count_before = listener.count
    await asyncio.sleep(0.1)
    await sender.notify()
    await eventually(lambda: listener.count > count_before)


async def test_a_listener_notices_a_silent_server_and_is_woken_up_when_it_is_back(rig):
    parts = rig.parts(timeout=0.2)
    parts.wakeups._idle_s = 0.1  # how long a listener waits before it sends a PING
    listener = Counter()
    parts.wakeups.listen(listener)
    await asyncio.sleep(0.5)
    await eventually(lambda: parts.healthy)

    rig.server.freeze()
    await eventually(lambda: not parts.healthy)

    rig.server.thaw()
    await eventually(lambda: parts.healthy and listener.count > 0)


async def test_messages_follow_an_address_that_moves_to_a_new_primary(rig):
    old_primary = RedisServer()
    try:
        # The address is a link to the socket of the old primary.
        address = old_primary.directory / "primary"
        address.symlink_to(old_primary.socket_path)
        queues = rig.parts(addr=str(address)).messages
        assert await queues.put([message(1)]) == [STORED]

        # That server becomes a replica, and the link moves to the new primary.
        old_primary.command("REPLICAOF", "127.0.0.1", rig.server.port)
        address.unlink()
        address.symlink_to(rig.server.socket_path)

        # The replica refuses one write. The next write uses a new connection.
        [problem] = await queues.put([message(2)])
        assert problem != STORED
        assert await queues.put([message(2)]) == [STORED]
    finally:
        old_primary.close()


# --- what is stored in Redis ----------------------------------------------------------------------


async def test_a_key_of_the_wrong_type_is_reported_and_does_not_stop_the_node(rig):
    rig.server.command("SET", OFFERS, "mine")
    queue = await rig.process()

    # An offer reveals the problem. A worker gets nothing, but it does wait.
    await queue.offer(run_keys(1))
    await eventually(lambda: not queue.healthy)
    assert "redis.job_store" in queue.problem
    before = time.monotonic()
    assert await queue.take(1, wait_s=0.2) == []
    assert time.monotonic() - before > 0.1, "workers would spin in a busy loop"

    # Once the key is gone, the next offer clears the problem.
    rig.server.command("DEL", OFFERS)
    await queue.offer(run_keys(1))
    await eventually(lambda: queue.healthy)


async def test_a_worker_that_never_offers_notices_that_the_stream_can_be_read_again(rig):
    rig.server.command("SET", OFFERS, "mine")
    worker = await rig.process()
    assert await worker.take(10, wait_s=0.2) == []
    assert not worker.healthy

    rig.server.command("DEL", OFFERS)
    await worker.take(10, wait_s=0.2)

    assert worker.healthy is True
    assert worker.problem == ""


async def test_invalid_queue_entries_are_removed(rig):
    queue = await rig.process()
    assert await queue.take(1, wait_s=0.01) == []
    rig.server.command("XADD", OFFERS, "*", "keys", "what is this")
    rig.server.command("XADD", OFFERS, "*", "other", "1-1")

    await queue.offer(run_keys(1))

    assert await gather(queue, 1) == run_keys(1)
    await eventually(lambda: integer_reply(rig.server, "XLEN", OFFERS) == 0)
    pending = rig.server.command("XPENDING", OFFERS, WORKERS)
    assert pending.startswith("*4\r\n:0")  # four values; the first counts unacknowledged entries


async def test_nothing_stays_behind_in_the_stream_or_the_group(rig):
    scheduler, worker = await rig.process(), await rig.process()

    await scheduler.offer(run_keys(1000))
    await gather(worker, 1000)
    await eventually(lambda: integer_reply(rig.server, "XLEN", OFFERS) == 0)

    await worker.close()
    await scheduler.close()
    assert rig.server.command("XINFO", "CONSUMERS", OFFERS, WORKERS) == "*0"  # an empty list


async def test_the_number_of_unclaimed_offers_is_bounded(rig, monkeypatch):
    monkeypatch.setattr("everbell.queues.redis.ready.LENGTH_MAX", 1000)
    queue = await rig.process()

    # An entry of the stream has 100 keys, so these are 3,000 entries.
    for _ in range(3):
        await queue.offer(run_keys(100_000))
        await queue._sending.finish(30)  # waits up to 30 s until they are sent

    await eventually(lambda: integer_reply(rig.server, "XLEN", OFFERS) > 0)
    assert integer_reply(rig.server, "XLEN", OFFERS) <= 1200  # Redis trims only approximately


async def test_the_registry_is_the_set_and_the_hashes_that_are_documented(rig):
    registry = await rig.registry()
    ann = ProcessInfo(name="ann", pid=7, port=8008, rss=5, cpu=1.5, running=2)
    lease_s = 30

    # A process has its name in the set, and a hash that expires with its lease.
    await registry.refresh(ann, lease_s)
    await eventually(lambda: integer_reply(rig.server, "SCARD", PROCESSES) == 1)
    reply = rig.server.command("HMGET", f"{PROCESSES}:ann", "pid", "port", "rss", "cpu", "running")
    values = reply.split("\r\n")[2::2]  # the other lines are lengths
    assert values == ["7", "8008", "5", "1.5", "2"]
    assert 0 < integer_reply(rig.server, "TTL", f"{PROCESSES}:ann") <= lease_s

    # The periodic sweep removes a name that has no hash.
    rig.server.command("SADD", PROCESSES, "stale")
    registry._sweep_at = 0  # the sweep is due
    await registry.refresh(ProcessInfo(name="ann"), lease_s)
    await eventually(lambda: integer_reply(rig.server, "SISMEMBER", PROCESSES, "stale") == 0)


# --- addresses, databases and rights --------------------------------------------------------------


async def test_an_unreachable_server_is_reported_once_without_the_password(caplog):
    caplog.set_level(logging.WARNING)
    settings = Redis(addr=f"127.0.0.1:{free_port()}", password="hidden-word")
    parts = open_redis(settings, SystemClock(), "x")

    await parts.ready.offer(run_keys(1))

    await eventually(lambda: not parts.healthy)
    assert "redis.addr" in parts.problem
    assert "hidden-word" not in parts.problem + caplog.text
    assert len(caplog.records) == 1
    [problem] = await parts.messages.put([message(1)])
    assert problem != STORED
    await parts.close()


@pytest.mark.parametrize("form", ["{addr}", "redis://{addr}/3", "{socket}", "unix://{socket}"])
async def test_every_form_of_the_address_connects(redis, form):
    addr = form.format(addr=redis.addr, socket=redis.socket_path)

    assert await health_with(Redis(addr=addr)) == Health(is_healthy=True, problem="")


def test_an_address_with_another_scheme_is_refused():
    with pytest.raises(ConfigError, match=r"redis\.addr"):
        open_redis(Redis(addr="http://x"), SystemClock(), "x")


async def test_a_message_for_database_5_is_not_in_the_default_database(redis):
    database_5 = RedisRig(redis, db=5)
    queues = await database_5.messages()

    assert await queues.put([message(1)]) == [STORED]

    assert integer_reply(redis, "EXISTS", "builds_a") == 0
    await database_5.close()


async def test_a_database_that_does_not_exist_names_the_setting(redis):
    health = await health_with(Redis(addr=redis.addr, db=900))

    assert not health.is_healthy
    assert "redis.db" in health.problem


def documented_rights():
    page = (Path(__file__).parents[3] / "docs/how-to/cluster.md").read_text()
    return re.search(r"`(\+@stream [^`]*)`", page)[1].split()


async def test_a_user_with_the_documented_rights_can_use_every_feature(rig):
    keys = ("~everbell:*", "~builds_*", "&everbell:*")
    rig.server.command("ACL", "SETUSER", "node", "on", ">word", *keys, *documented_rights())
    try:
        login = {"username": "node", "password": "word"}
        sender, worker = rig.parts(**login), rig.parts(**login)
        listener = Counter()
        worker.wakeups.listen(listener)

        # Messages go to a stream and to a list.
        messages = [message(1), message(2, "builds_b", kind="list")]
        assert await sender.messages.put(messages) == [STORED, STORED]

        # A worker takes 20 keys at a time, so it must write the rest of each entry back.
        await sender.ready.offer(run_keys(150))
        assert len(await gather(worker.ready, 150, limit=20)) == 150

        # A process joins and leaves the registry.
        await sender.registry.refresh(ProcessInfo(name="ann"), 30)
        await eventually(lambda: integer_reply(rig.server, "SCARD", PROCESSES) == 1)
        await sender.registry.leave("ann")
        assert await sender.registry.members() == []

        # A wake-up arrives.
        await notify_until_heard(sender.wakeups, listener)

        # The periodic searches for abandoned offers and for ended workers are due in this read.
        worker.ready._reclaim_at = 0
        worker.ready._tidy_at = 0
        await worker.ready.take(1, wait_s=0.01)
        assert sender.problem == ""
        assert worker.problem == ""

        # The rights are in force: a key that they don't cover is refused.
        [problem] = await sender.messages.put([message(1, "mine")])
        assert "lacks a permission" in problem
        await worker.ready.close()
    finally:
        rig.server.command("ACL", "DELUSER", "node")


# --- passwords and TLS ----------------------------------------------------------------------------


@pytest.fixture(scope="module")
def tls_server():
    """A server that wants a password and a client certificate. Its own is for "localhost"."""
    server = RedisServer(password="se cret", tls=True)
    yield server
    server.close()


def tls_settings(server, *, files=None, **changes):
    """Return the correct settings for a server, except for the given TLS files and changes."""
    names = {"ca": "ca.pem", "cert": "node.pem", "key": "node.key"}
    correct_files = {setting: str(server.directory / name) for setting, name in names.items()}
    tls = RedisTls(**(correct_files | (files or {})))
    return Redis(**({"addr": server.addr, "password": server.password, "tls": tls} | changes))


@pytest.mark.parametrize("password", ["wrong-word", ""], ids=["wrong", "missing"])
async def test_a_refused_password_names_the_setting_and_is_not_shown(tls_server, caplog, password):
    health = await health_with(tls_settings(tls_server, password=password))

    assert not health.is_healthy
    assert "redis.password" in health.problem
    assert "wrong-word" not in caplog.text + health.problem


async def test_without_its_own_authority_a_node_trusts_those_of_the_system(tls_server, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tls_server.directory / "ca.pem"))

    health = await health_with(tls_settings(tls_server, files={"ca": ""}))

    assert health == Health(is_healthy=True, problem="")


async def test_a_node_with_the_correct_certificates_connects_and_writes(tls_server):
    settings = tls_settings(tls_server)

    assert await health_with(settings) == Health(is_healthy=True, problem="")

    parts = open_redis(settings, SystemClock(), "node-x")
    assert await parts.messages.put([message(1)]) == [STORED]
    await parts.close()


async def assert_fails_and_names_a_setting(settings):
    health = await health_with(settings)
    assert not health.is_healthy
    assert "redis." in health.problem


async def test_a_server_whose_authority_is_not_trusted_is_refused(tls_server):
    files = {"ca": str(tls_server.directory / "other.pem")}

    await assert_fails_and_names_a_setting(tls_settings(tls_server, files=files, timeout=1.0))


async def test_a_server_whose_certificate_has_another_name_is_refused(tls_server):
    addr = f"127.0.0.1:{tls_server.port}"

    await assert_fails_and_names_a_setting(tls_settings(tls_server, addr=addr, timeout=1.0))


async def test_a_node_without_tls_is_refused(tls_server):
    await assert_fails_and_names_a_setting(Redis(addr=tls_server.addr, timeout=1.0))


async def test_a_node_without_a_certificate_is_refused(tls_server):
    files = {"cert": "", "key": ""}

    await assert_fails_and_names_a_setting(tls_settings(tls_server, files=files, timeout=1.0))


@pytest.mark.parametrize(
    ("setting", "path"),
    [("ca", "/nowhere.pem"), ("cert", "/nowhere.pem"), ("key", "/nowhere.pem"), ("key", "")],
)
def test_a_missing_tls_file_names_its_setting(tls_server, setting, path):
    with pytest.raises(ConfigError, match=rf"redis\.tls\.{setting}"):
        open_redis(tls_settings(tls_server, files={setting: path}), SystemClock(), "x")


def test_the_key_of_another_certificate_names_both_settings(tls_server):
    files = {"key": str(tls_server.directory / "server.key")}

    with pytest.raises(ConfigError, match=r"redis\.tls\.cert and redis\.tls\.key"):
        open_redis(tls_settings(tls_server, files=files), SystemClock(), "x")


def test_an_encrypted_key_is_refused(tls_server, tmp_path):
    key = serialization.load_pem_private_key((tls_server.directory / "node.key").read_bytes(), None)
    encrypted = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"phrase"),
    )
    path = tmp_path / "node.key"
    path.write_bytes(encrypted)

    with pytest.raises(ConfigError, match=r"redis\.tls\.key is encrypted"):
        open_redis(tls_settings(tls_server, files={"key": str(path)}), SystemClock(), "x")
