"""If one machine can't make a callback or send an alert's message, another machine does.

Each test runs one node for each host that it names, in virtual time. A name that occurs twice is
one machine with two nodes. The name says how the machine behaves:

- "broken" gets no response to any callback or message;
- "mute" can't send mail;
- "strict" has settings that refuse every callback;
- "a", "b", "c" and "d" are healthy.

An alert sends its messages to the webhook `A`, or to the address `MAIL`.
"""

import asyncio
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from everbell.domain.errors import RefusedError
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Retry
from everbell.domain.run import Outcome
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from support.effort import EFFORT
from support.virtual.alert_receivers import MAIL, A, Receivers
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

NO_RESPONSE = Outcome(state="failed", error="connection refused")
FORBIDDEN = Outcome(state="failed", code=403, error="HTTP 403", retryable=False)
SEEDS = range(2 * EFFORT)


class Machines:
    """Replaces the nodes of a small cluster by nodes on these hosts.

    ``lives`` has the nodes. ``answer`` is what the callbacks of a healthy machine get.
    ``attempts`` has the job, the number and the host of each attempt of a callback.
    """

    def __init__(self, small, hosts):
        self.small = small
        self.receivers = Receivers(small)
        self.answer = DONE
        self.attempts = []
        self.lives = []
        for life in list(small.cluster.lives.values()):
            small.cluster.crash(life, "replaced")
        for slot, host in enumerate(hosts):
            small.cluster.hosts[slot] = host
            self.lives.append(self.boot(slot, host))

    @property
    def hosts_of_attempts(self):
        return [host for *_, host in self.attempts]

    def boot(self, slot, host):
        life = self.small.boot(slot)
        self.receivers.connect(life, can_mail=host != "mute")
        executors = life.engine.dependencies.executors

        async def call(work, _cancel, _sink):
            if host == "strict":
                raise RefusedError("callbacks to this host are refused")
            self.attempts.append((work.job_name, work.run.attempt, host))
            return NO_RESPONSE if host == "broken" else self.answer

        async def no_response(*_):
            return NO_RESPONSE

        executors["http"] = SimpleNamespace(
            run=call, check=lambda _: None, close=life.executor.close
        )
        if host == "broken":
            executors["notify"].run = no_response
        return life

    async def callback(self, name, url="https://shop.example/", retries=2, **given):
        """Create an HTTP job whose retries are 3 s apart."""
        retry = Retry(max=retries, delay_s=3.0, multiplier=1.0)
        definition = Definition(name=name, action=HttpAction(url=url), retry=retry, **given)
        return (await jobs.create(self.small.services, LOCAL, [Draft(definition=definition)]))[0]

    async def start_on_first(self, job):
        """Start a run whose first attempt only the first node can take."""
        others = self.lives[1:]
        for life in others:
            self.small.cluster.pause(life)
        await self.small.start(job)
        self.lives[0].context.copy().run(self.lives[0].engine.run_loop.poll_now)
        await passes(0.5)
        for life in others:
            self.small.cluster.resume(life)


async def start_machines(small, *hosts):
    """Start the nodes, and give them time to see each other."""
    machines = Machines(small, hosts)
    await passes(15)
    return machines


# --- messages of alerts ---------------------------------------------------------------------------


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("hosts", "address"),
    [
        pytest.param(("broken", "b"), A, id="one broken node"),
        pytest.param(("broken", "broken", "b"), A, id="two broken nodes"),
        pytest.param(("broken", "b", "c"), A, id="two healthy machines"),
        pytest.param(("mute", "b"), MAIL, id="a machine without mail"),
    ],
)
@on_small_cluster(nodes=2)
async def test_each_job_that_begins_to_fail_causes_one_message(small, hosts, address, seed):
    chance = random.Random(seed)
    machines = await start_machines(small, *hosts)
    await machines.receivers.alert(address)
    names = ["job0", "job1", "job2", "job3"]

    for name in names:
        small.script[name, "work"] = [(0, FAILED)]
        await machines.start_on_first(await small.job(name))
        await passes(chance.uniform(0, 40))
    await passes(200)

    texts = [text for _, _, text in machines.receivers.received]
    messages_by_job = {name: sum(name in text for text in texts) for name in names}
    assert messages_by_job == {"job0": 1, "job1": 1, "job2": 1, "job3": 1}


@pytest.mark.parametrize("seed", range(6 * EFFORT))
@on_small_cluster(nodes=2)
async def test_survivors_that_recover_a_run_together_report_it_once(small, seed):
    machines = await start_machines(small, "a", "b", "c", "d")
    await machines.receivers.alert(A)
    small.script["invoice", "work"] = [(600, DONE)]
    job = await small.job("invoice", delivery="at_most_once")
    await machines.start_on_first(job)

    # The node of the run hangs until its lease has ended. The others don't recover the run yet.
    dead, *survivors = machines.lives
    small.cluster.pause(dead)
    for life in survivors:
        await life.engine.recovery.stop()
    await passes(10)
    now_us = small.clock.now_us()
    await small.store.declare_dead(now_us)
    orphans = await small.store.orphans(now_us, 10)

    # Then all three recover it at the same time. The seed varies the database's latency.
    small.cluster.faults.latency_s = 0.01 * (1 + seed % 4)
    await asyncio.gather(*(life.engine.recovery._recover(orphans, 10) for life in survivors))
    await passes(60)

    [run] = await small.rows(job)
    assert run.state == "lost"
    assert machines.receivers.events == [("invoice", "failure")]


@on_small_cluster(nodes=2)
async def test_a_message_returns_from_a_machine_that_refuses_its_address(small):
    async def refuse(*_):
        raise RefusedError("callbacks to this host are refused")

    machines = await start_machines(small, "a", "strict")
    receivers = machines.receivers
    await receivers.alert(A)
    _, strict = machines.lives
    strict.engine.dependencies.executors["notify"]._http.run = refuse

    # The webhook is down when the job fails, so the message needs a retry, which changes machines.
    receivers.down.add(A)
    small.script["backup", "work"] = [(0, FAILED)]
    await machines.start_on_first(await small.job("backup"))
    receivers.down.clear()
    await passes(60)

    assert receivers.events == [("backup", "failure")]


def deny_at_receivers(life):
    """Let the mail relay and the webhook refuse one machine for good."""

    async def forbid(*_):
        return FORBIDDEN

    executor = life.engine.dependencies.executors["notify"]
    executor._http.run = forbid
    executor._send_mail = lambda _mail, _sender, to: dict.fromkeys(to, "554 Relay access denied")


async def fail_first_attempt_of_message(machines, address):
    """Return an alert whose address is down, and whose message the first node has tried."""
    alert = await machines.receivers.alert(address)
    machines.receivers.down.add(address)
    await machines.start_on_first(alert)
    return alert


@pytest.mark.parametrize("outage_s", [0, 100])
@pytest.mark.parametrize("address", [A, MAIL])
@on_small_cluster(nodes=2)
async def test_a_message_arrives_if_its_receiver_allows_only_the_first_machine(
    small, address, outage_s
):
    machines = await start_machines(small, "a", "b")
    deny_at_receivers(machines.lives[1])
    await fail_first_attempt_of_message(machines, address)

    await passes(outage_s)
    machines.receivers.down.clear()
    await passes(120)

    assert machines.receivers.titles(address) == ["test message of ops"]


@pytest.mark.parametrize(
    ("hosts", "attempts"),
    [
        pytest.param(("a", "b"), 3, id="one refusal for each of two machines"),
        pytest.param(("a", "a"), 2, id="one refusal for the only machine"),
    ],
)
@pytest.mark.parametrize("address", [A, MAIL])
@on_small_cluster(nodes=2)
async def test_a_message_ends_if_its_receiver_refuses_every_machine(
    small, address, hosts, attempts
):
    machines = await start_machines(small, *hosts)
    alert = await fail_first_attempt_of_message(machines, address)

    for life in machines.lives:
        deny_at_receivers(life)
    await passes(60)

    [run] = await small.rows(alert)
    assert run.state == "failed"
    assert run.attempt == attempts


# --- callbacks, which have two retries unless a test says otherwise -------------------------------


@pytest.mark.parametrize(
    ("hosts", "expected_hosts"),
    [
        pytest.param(("broken", "b"), ["broken", "b"], id="it moves"),
        pytest.param(("broken", "broken", "b"), ["broken", "b"], id="it skips a broken sibling"),
        pytest.param(("broken", "broken"), ["broken"] * 3, id="there is no other machine"),
        pytest.param(("broken", "strict"), ["broken"] * 3, id="the other machine refuses it"),
    ],
)
@on_small_cluster(nodes=2)
async def test_a_retry_after_no_response_moves_to_another_machine_if_one_takes_it(
    small, hosts, expected_hosts
):
    machines = await start_machines(small, *hosts)
    job = await machines.callback("sync")

    await machines.start_on_first(job)
    [run] = await small.ended(job)

    expected = [("sync", number, host) for number, host in enumerate(expected_hosts, 1)]
    assert machines.attempts == expected
    assert run.attempt == len(expected)


@on_small_cluster(nodes=2)
async def test_a_callback_to_localhost_moves_only_with_its_second_retry(small):
    machines = await start_machines(small, "broken", "b")
    job = await machines.callback("sync", url="http://127.0.0.1:8000/")

    await machines.start_on_first(job)
    [run] = await small.ended(job)

    assert machines.attempts == [("sync", 1, "broken"), ("sync", 2, "broken"), ("sync", 3, "b")]
    assert run.attempt == 3


@on_small_cluster(nodes=2)
async def test_a_first_attempt_that_its_machine_refuses_does_not_move(small):
    machines = await start_machines(small, "strict", "b")
    job = await machines.callback("sync")

    await machines.start_on_first(job)
    [run] = await small.ended(job)

    assert machines.attempts == []
    assert run.attempt == 1


@on_small_cluster(nodes=2)
async def test_the_refusal_of_a_moved_callback_is_final(small):
    machines = await start_machines(small, "broken", "b")
    machines.answer = FORBIDDEN
    job = await machines.callback("sync")

    await machines.start_on_first(job)
    await small.ended(job)

    assert machines.hosts_of_attempts == ["broken", "b"]


@on_small_cluster(nodes=2)
async def test_a_refused_retry_returns_to_a_machine_whose_node_has_restarted(small):
    machines = await start_machines(small, "broken", "strict")
    first, strict = machines.lives
    job = await machines.callback("sync", retries=1)
    await machines.start_on_first(job)

    # The first node restarts while the strict one is suspended. It takes no runs yet.
    await small.cluster.stop(first, 0)
    restarted = machines.boot(0, "broken")
    restarted.engine.pause()
    small.cluster.pause(strict)
    await passes(1)

    # So the strict node takes the retry when it is due, and refuses it.
    small.cluster.resume(strict)
    await passes(8)

    # The restarted node begins to take runs, and makes the retry.
    restarted.context.copy().run(restarted.engine.resume)
    await small.ended(job)
    assert machines.attempts == [("sync", 1, "broken"), ("sync", 2, "broken")]


@on_small_cluster(nodes=2)
async def test_a_call_that_got_a_status_keeps_its_node(small):
    machines = await start_machines(small, "a", "b")
    machines.answer = Outcome(state="failed", code=503)
    job = await machines.callback("sync")

    await machines.start_on_first(job)
    await small.ended(job)

    assert machines.hosts_of_attempts == ["a", "a", "a"]


@pytest.mark.parametrize(
    ("hosts", "fewest_moves", "most_moves"),
    [
        pytest.param(("a", "a"), 0, 0, id="one machine"),
        # A node passes on at most 300 retries per minute (CALLS_PER_MINUTE), and there are two.
        pytest.param(("a", "b"), 300, 600, id="two machines"),
    ],
)
@on_small_cluster(nodes=2)
async def test_a_target_that_is_down_for_everyone_moves_few_retries(
    small, hosts, fewest_moves, most_moves
):
    # 120 runs get no response. Their 960 retries all take place within a minute.
    machines = await start_machines(small, *hosts)
    machines.answer = NO_RESPONSE
    job = await machines.callback("sync", retries=8, overlap="allow")
    for _ in range(120):
        await small.start(job)
    await passes(1)

    # A node moves a retry by handing it back to the queue, so count those calls.
    moved = []
    hand_back = small.store.hand_back

    async def count_moves(runs, now_us):
        moved.extend(runs)
        return await hand_back(runs, now_us)

    for life in machines.lives:
        life.store.__dict__["hand_back"] = count_moves
    await small.ended(job, count=120, seconds=55)

    # Each run has made each of its nine attempts, whether it moved or not.
    calls_by_attempt = Counter(attempt for _, attempt, _ in machines.attempts)
    assert calls_by_attempt == dict.fromkeys(range(1, 10), 120)
    assert fewest_moves <= len(moved) <= most_moves
