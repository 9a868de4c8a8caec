"""The same random scenario ends the same way in twins: two ways to request work, or to run it."""

import random
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from everbell.domain.job import US, Misfire, Retry
from everbell.domain.run import FINAL
from everbell.domain.times import time_text
from everbell.ports.store import JobFilter, Page
from everbell.ports.work import WorkFilter
from everbell.shapes.job import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import failed_work, future_runs, runs
from everbell.usecases.runs.work_requests import Cursor, WorkSelection
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

DIFFERENCES = {
    # what happens | a one-time job | a run with `at`
    "reference/runs.md": (
        # Twin.make_up retries such a job, as its owner would.
        (
            "A hold or an outage covers its time",
            (
                "After an outage, the misfire policy decides whether it runs. After a hold,"
                " `--then` or `--missed` decides. If it doesn't run, it is listed as failed work."
            ),
            "It starts late.",
        ),
        # RunAtTime.redo retries the run.
        (
            "You start the job by hand",
            "A success settles the failure.",
            "The failure stays listed.",
        ),
        # RunAtTime.move dismisses the run.
        ("You choose another time", "The edit settles the failure.", "The failure stays listed."),
    ),
    # what happens | equal nodes | separate roles
    "reference/servers.md": (
        # No work is due within a lease after an outage has begun.
        (
            "The last worker node is killed",
            "Planning stops at once.",
            "Slots are queued or skipped until that node's lease has ended.",
        ),
        # Twin.on_timed_hold waits until the nodes trust their clock.
        (
            "All worker nodes were down",
            (
                "A timed hold may end up to ten minutes late, while the nodes [confirm that their"
                " clocks are correct](../explanation/delivery.md#wrong-clocks)."
            ),
            "A timed hold ends on time.",
        ),
    ),
}
"""Where twins must differ, by the page of the manual that says the same."""

STEP_S = 30
"""Each step begins at a multiple of this. Work is due halfway, so that no race decides."""
STEPS = 24
SEEDS = (1, 4, 9)
"""Between them, these scenarios have an edit of failed work, and work that is due during a hold."""
EQUAL = (("scheduler", "worker"),) * 2
SEPARATE = (("worker",), ("worker",), ("scheduler",))
WORKERS = range(2)
"""The places of the nodes that an outage stops."""
DOUBT_S = 600
RETRY = Retry(max=1, delay_s=1, jitter=0)
EVENTS = (
    *["add"] * 5,
    *["switch_receiver", "hold", "outage", "retry_all", "dismiss"] * 2,
    *("timed_hold", "cancel", "move", "redo", "expire_history"),
)


class Step(NamedTuple):
    """An event, the calls that the receiver had got after it, and the state of each reminder."""

    event: str
    calls: Counter
    states: dict[str, str]


class Twin:
    """Plays the events of a scenario. Subclasses say how a reminder is requested and changed."""

    def __init__(self, small, seed):
        self.small = small
        self.services = small.services
        self.store = small.store
        self.random = random.Random(seed)
        self.reminders = []
        self.recurring = []
        self.is_down = False
        self.doubt_ends_s = 0

    async def play(self, *, with_recurring):
        """Return what had happened after each step."""
        if with_recurring:
            for policy in ("skip", "latest", "all"):
                misfire = Misfire(policy=policy)
                job = await self.small.job(policy, schedule="15,45 * * * * *", misfire=misfire)
                self.recurring.append(job)
        seen = []
        for _ in range(STEPS):
            await passes(self.until_next_step_s())
            event = self.random.choice(EVENTS)
            await getattr(self, f"on_{event}")()
            await passes(24)
            await self.make_up()
            await passes(4)
            seen.append(await self.observe(event))
        return seen

    def until_next_step_s(self):
        return -(self.small.clock.now_us() - BASE_US) % (STEP_S * US) / US

    def some_time_us(self):
        now_us = self.small.clock.now_us()
        step_us = BASE_US + round((now_us - BASE_US) / (STEP_S * US)) * STEP_S * US
        return step_us + self.random.choice((15, 45, 45, 75, 105)) * US

    def cursor(self):
        return Cursor(self.small.clock.now_us())

    async def observe(self, event):
        states = {job.name: await self.state(job) for job in self.reminders}
        finished, _ = await self.store.list_jobs(JobFilter(finished=True), Page(limit=99))
        assert {states[job.name] for job in finished} <= {"over"}
        recurring = {job.name for job in self.recurring}
        calls = Counter(
            (work.job_name, work.run.key.slot_us if work.job_name in recurring else None)
            for work in self.small.given
        )
        return Step(event, calls, states)

    async def state(self, job):
        undone = await self.store.count_failed(WorkFilter(job_ids=(job.id,)))
        if undone.total:
            if undone.retrying:
                return "retrying"
            return "failed" if undone.failed else "expired"
        has_slot = (await self.store.get_job(job.id)).next_slot_us is not None
        return "waiting" if has_slot or await self.unfinished(job) else "over"

    async def unfinished(self, job):
        stored = self.store._data.of_job(job.id).values()
        return [run for run in stored if run.state not in FINAL]

    async def some(self, *states):
        """Return a random reminder in one of these states, as a list that may be empty."""
        found = [job for job in self.reminders if await self.state(job) in states]
        return [self.random.choice(found)] if found else []

    async def make_up(self):
        """Retry the reminders that a policy has kept from running."""
        for work in await self.store.list_failed(WorkFilter(), 99):
            if work.run.state in {"skipped", "missed"} and not work.is_retrying:
                await runs.retry(self.services, LOCAL, work.run.id)

    def set_receiver(self):
        for job in self.reminders:
            self.small.script[job.name, "work"] = [(0, FAILED if self.is_down else DONE)]

    async def on_add(self):
        name = f"reminder {len(self.reminders)}"
        misfire = Misfire(policy=self.random.choice(("skip", "latest")))
        given = {"retry": RETRY, "misfire": misfire}
        self.reminders.append(await self.add(name, self.some_time_us(), given))
        self.set_receiver()

    async def on_switch_receiver(self):
        self.is_down = not self.is_down
        self.set_receiver()

    async def on_hold(self):
        """Begin a hold, or end it."""
        choice = self.random.choice(("skip", "once"))
        held = await self.store.list_holds()
        for hold in held:
            await holds.release(self.services, LOCAL, hold.id, choice)
        if not held:
            await holds.add(self.services, LOCAL, "all")

    async def on_timed_hold(self):
        if not await self.store.list_holds() and self.small.clock.monotonic() > self.doubt_ends_s:
            end = holds.End(self.small.clock.now_us() + 20 * US, "skip")
            await holds.add(self.services, LOCAL, "all", end=end)

    async def on_outage(self):
        cluster = self.small.cluster
        for place in WORKERS:
            if self.random.random() < 0.5:
                await cluster.stop(cluster.lives[place], 1)
            else:
                cluster.crash(cluster.lives[place], "killed")
        await passes(2 * STEP_S)
        for place in WORKERS:
            self.small.boot(place)
        self.doubt_ends_s = self.small.clock.monotonic() + DOUBT_S

    async def on_retry_all(self):
        await failed_work.retry(self.services, LOCAL, WorkSelection(), self.cursor())

    async def on_dismiss(self):
        for job in await self.some("failed", "retrying", "expired"):
            await self.dismiss(job)

    async def dismiss(self, job):
        await failed_work.dismiss(self.services, LOCAL, WorkSelection(job=job.id), self.cursor())

    async def on_cancel(self):
        for job in await self.some("waiting"):
            await self.cancel(job)

    async def on_move(self):
        for job in await self.some("waiting", "failed"):
            await self.move(job, self.some_time_us())

    async def on_redo(self):
        if await self.store.list_holds():
            return
        for job in await self.some("failed"):
            await self.redo(job)

    async def on_expire_history(self):
        """Do what the nodes do when the history has become too old."""
        await self.forget_settled_work()
        await self.store.purge(self.small.clock.now_us(), 10_000)
        await self.forget_settled_work()

    async def forget_settled_work(self):
        await self.store.forget_work(list(await self.store.settled_work(999)))


class OneTimeJob(Twin):
    async def add(self, name, at_us, given):
        return await self.small.job(name, schedule=f"@at {time_text(at_us)}", **given)

    async def cancel(self, job):
        await jobs.set_enabled(self.services, LOCAL, job.id, enabled=False)

    async def move(self, job, at_us):
        def edit(stored):
            return Draft(definition=replace(stored.definition, schedule=f"@at {time_text(at_us)}"))

        await jobs.change(self.services, LOCAL, job.id, edit)

    async def redo(self, job):
        await self.small.start(job)


class RunAtTime(Twin):
    async def add(self, name, at_us, given):
        job = await self.small.job(name, **given)
        await future_runs.run_at(self.services, LOCAL, job, at_us)
        return job

    async def cancel(self, job):
        for run in await self.unfinished(job):
            await runs.cancel(self.services, LOCAL, run.id)

    async def move(self, job, at_us):
        await self.cancel(job)
        await self.dismiss(job)
        await future_runs.run_at(self.services, LOCAL, job, at_us)

    async def redo(self, job):
        await failed_work.retry(self.services, LOCAL, WorkSelection(job=job.id), self.cursor())


def played(kind, roles, seed, *, with_recurring=False):
    @on_small_cluster(roles=roles)
    async def scenario(small):
        return await kind(small, seed).play(with_recurring=with_recurring)

    return scenario()


def assert_same(steps, twin_steps):
    assert any(step.calls for step in steps)
    events = []
    for step, twin_step in zip(steps, twin_steps, strict=True):
        events.append(step.event)
        assert step.calls == twin_step.calls, f"after {events}"
        assert step.states == twin_step.states, f"after {events}"


@pytest.mark.parametrize("seed", SEEDS)
def test_a_one_time_job_ends_like_a_run_with_a_time(seed):
    with_jobs = played(OneTimeJob, EQUAL, seed)
    with_runs = played(RunAtTime, EQUAL, seed)

    assert_same(with_jobs, with_runs)


@pytest.mark.parametrize("seed", SEEDS)
def test_separate_roles_do_what_equal_nodes_do(seed):
    equal = played(OneTimeJob, EQUAL, seed, with_recurring=True)
    separate = played(OneTimeJob, SEPARATE, seed, with_recurring=True)

    assert_same(equal, separate)


@pytest.mark.parametrize("page", DIFFERENCES)
def test_the_manual_has_the_same_differences(page):
    lines = (Path(__file__).parents[2] / "docs" / page).read_text().splitlines()

    assert {" | ".join(row) for row in DIFFERENCES[page]} <= set(lines)
