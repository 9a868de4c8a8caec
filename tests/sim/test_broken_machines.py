"""Each job that begins to fail causes a message, if a healthy machine could send it."""

import asyncio
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from everbell.domain.errors import RefusedError
from everbell.domain.job import Definition, HttpAction, Retry
from everbell.domain.run import Outcome
from everbell.shapes.job import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from support.effort import EFFORT
from support.virtual.alert_receivers import MAIL, A, Receivers
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

NO_RESPONSE = Outcome(state="failed", error="connection refused")
SEEDS = range(2 * EFFORT)


class Machines:
    """Nodes on these hosts. `broken` makes no calls, `mute` has no mail, and `strict` refuses."""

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


def on_machines(hosts, scenario):
    @on_small_cluster(nodes=2)
    async def run(small):
        machines = Machines(small, hosts)
        await passes(15)
        return await scenario(small, machines)

    return run()


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    "hosts", [("broken", "b"), ("broken", "broken", "b"), ("broken", "b", "c"), ("mute", "b")]
)
def test_each_job_that_begins_to_fail_causes_one_message(hosts, seed):
    chance = random.Random(seed)

    async def scenario(small, machines):
        await machines.receivers.alert(MAIL if "mute" in hosts else A)
        names = [f"job{number}" for number in range(4)]
        for name in names:
            small.script[name, "work"] = [(0, FAILED)]
            await machines.start_on_first(await small.job(name))
            await passes(chance.uniform(0, 40))
        await passes(200)
        texts = [text for _, _, text in machines.receivers.received]
        assert [sum(name in text for text in texts) for name in names] == [1] * len(names)

    on_machines(hosts, scenario)


@pytest.mark.parametrize("seed", range(6 * EFFORT))
def test_survivors_that_recover_a_run_together_report_it_once(seed):
    async def scenario(small, machines):
        await machines.receivers.alert(A)
        small.script["invoice", "work"] = [(600, DONE)]
        job = await small.job("invoice", delivery="at_most_once")
        await machines.start_on_first(job)
        dead, *survivors = machines.lives
        small.cluster.pause(dead)
        for life in survivors:
            await life.engine.recovery.stop()
        await passes(10)
        now_us = small.clock.now_us()
        await small.store.declare_dead(now_us)
        orphans = await small.store.orphans(now_us, 10)
        small.cluster.faults.latency_s = 0.01 * (1 + seed % 4)

        await asyncio.gather(*(life.engine.recovery._recover(orphans, 10) for life in survivors))
        await passes(60)

        assert [run.state for run in await small.rows(job)] == ["lost"]
        assert machines.receivers.events == [("invoice", "failure")]

    on_machines(("a", "b", "c", "d"), scenario)


@pytest.mark.parametrize(
    ("hosts", "given", "expected"),
    [
        (("broken", "b"), {}, ["broken", "b"]),
        (("broken", "broken", "b"), {}, ["broken", "b"]),
        (("broken", "broken"), {}, ["broken"] * 3),
        (("broken", "strict"), {}, ["broken"] * 3),
        (("strict", "b"), {}, []),
        (("broken", "b"), {"url": "http://127.0.0.1:8000/"}, ["broken", "broken", "b"]),
    ],
)
def test_where_the_attempts_of_a_callback_are_made(hosts, given, expected):
    async def scenario(small, machines):
        job = await machines.callback("sync", **given)
        await machines.start_on_first(job)
        [run] = await small.ended(job)
        assert machines.attempts == [("sync", n, host) for n, host in enumerate(expected, 1)]
        assert run.attempt == max(len(expected), 1)

    on_machines(hosts, scenario)


def test_a_message_returns_from_a_machine_that_refuses_its_address():
    async def scenario(small, machines):
        receivers = machines.receivers
        await receivers.alert(A)

        async def refuse(*_):
            raise RefusedError("callbacks to this host are refused")

        strict = machines.lives[1]
        strict.engine.dependencies.executors["notify"]._http.run = refuse
        receivers.down.add(A)
        small.script["backup", "work"] = [(0, FAILED)]
        await machines.start_on_first(await small.job("backup"))
        receivers.down.clear()
        await passes(60)
        assert receivers.events == [("backup", "failure")]

    on_machines(("a", "strict"), scenario)


def deny_at_receivers(life):
    """Let the mail relay and the webhook refuse one machine for good."""

    async def forbid(*_):
        return Outcome(state="failed", code=403, error="HTTP 403", retryable=False)

    executor = life.engine.dependencies.executors["notify"]
    executor._http.run = forbid
    executor._send_mail = lambda _mail, _sender, to: dict.fromkeys(to, "554 Relay access denied")


async def fail_first_attempt_of_message(small, machines, address):
    """Return an alert whose address is down, and whose message the first node has tried."""
    alert = await machines.receivers.alert(address)
    machines.receivers.down.add(address)
    await machines.start_on_first(alert)
    return alert


@pytest.mark.parametrize("outage_s", [0, 100])
@pytest.mark.parametrize("address", [A, MAIL])
def test_a_message_arrives_if_its_receiver_allows_only_the_first_machine(address, outage_s):
    async def scenario(small, machines):
        deny_at_receivers(machines.lives[1])
        await fail_first_attempt_of_message(small, machines, address)

        await passes(outage_s)
        machines.receivers.down.clear()
        await passes(120)

        assert machines.receivers.titles(address) == ["test message of ops"]

    on_machines(("a", "b"), scenario)


@pytest.mark.parametrize(("hosts", "attempts"), [(("a", "b"), 3), (("a", "a"), 2)])
@pytest.mark.parametrize("address", [A, MAIL])
def test_a_message_ends_if_its_receiver_refuses_every_machine(address, hosts, attempts):
    async def scenario(small, machines):
        alert = await fail_first_attempt_of_message(small, machines, address)

        for life in machines.lives:
            deny_at_receivers(life)
        await passes(60)

        [run] = await small.rows(alert)
        assert run.state == "failed"
        assert run.attempt == attempts

    on_machines(hosts, scenario)


def test_the_refusal_of_a_moved_callback_is_final():
    async def scenario(small, machines):
        machines.answer = Outcome(state="failed", code=403, error="HTTP 403", retryable=False)
        job = await machines.callback("sync")

        await machines.start_on_first(job)
        await small.ended(job)

        assert [host for *_, host in machines.attempts] == ["broken", "b"]

    on_machines(("broken", "b"), scenario)


def test_a_refused_retry_returns_to_a_machine_whose_node_has_restarted():
    async def scenario(small, machines):
        job = await machines.callback("sync", retries=1)
        await machines.start_on_first(job)
        await small.cluster.stop(machines.lives[0], 0)
        restarted = machines.boot(0, "broken")
        restarted.engine.pause()
        small.cluster.pause(machines.lives[1])
        await passes(1)
        small.cluster.resume(machines.lives[1])
        await passes(8)
        restarted.context.copy().run(restarted.engine.resume)
        await small.ended(job)
        assert machines.attempts == [("sync", 1, "broken"), ("sync", 2, "broken")]

    on_machines(("broken", "strict"), scenario)


def test_a_call_that_got_a_status_keeps_its_node():
    async def scenario(small, machines):
        machines.answer = Outcome(state="failed", code=503)
        job = await machines.callback("sync")
        await machines.start_on_first(job)
        await small.ended(job)
        assert [host for *_, host in machines.attempts] == ["a"] * 3

    on_machines(("a", "b"), scenario)


@pytest.mark.parametrize(("hosts", "most_moves"), [(("a", "a"), 0), (("a", "b"), 600)])
def test_a_target_that_is_down_for_everyone_moves_few_retries(hosts, most_moves):
    async def scenario(small, machines):
        machines.answer = NO_RESPONSE
        job = await machines.callback("sync", retries=8, overlap="allow")
        for _ in range(120):
            await small.start(job)
        await passes(1)
        moved = []
        hand_back = small.store.hand_back

        async def count_moves(runs, now_us):
            moved.extend(runs)
            return await hand_back(runs, now_us)

        for life in machines.lives:
            life.store.__dict__["hand_back"] = count_moves
        await small.ended(job, 120, seconds=55)
        assert Counter(attempt for _, attempt, _ in machines.attempts) == dict.fromkeys(
            range(1, 10), 120
        )
        assert most_moves // 2 <= len(moved) <= most_moves

    on_machines(hosts, scenario)
