"""The same random scenario ends the same way in twins: two ways to request work, or to run it.

A *reminder* is work that is due once. One twin requests it as a one-time job, and the other as a
run with a time. Or both use one-time jobs, but their nodes have different roles.

A seed chooses 24 events, such as "add" or "outage", and `Twin.on_<event>` plays each in virtual
time. After each event, the twins must have made the same calls, and each reminder must be in the
same state. The scenario evens out these intended differences:

- A hold or an outage covers the time. The misfire policy can drop a one-time job, while a run with
  a time starts late. So `Twin.retry_skipped_and_missed` retries such a job.
- A manual success or another time takes the failure of a one-time job off the list, but not that of
  a run with a time. So `RunAtTime.redo` retries the run, and `RunAtTime.move` dismisses it.
- If the last worker node is killed, a separate scheduler plans until that node's lease has ended.
  So no work is due within a lease after an outage has begun.
- After an outage, equal nodes may end a timed hold up to ten minutes late, while they confirm their
  clocks. So `Twin.on_timed_hold` waits until they trust them.
"""

import random
from collections import Counter
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.policies import Misfire, Retry
from everbell.domain.runs.states import UNFINISHED
from everbell.domain.times import US, time_text
from everbell.ports.store import JobFilter, Page, RunFilter
from everbell.ports.work import WorkFilter
from everbell.shapes.job_draft import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import future_runs, runs
from everbell.usecases.work import undone_work
from everbell.usecases.work.selection import Cursor, WorkSelection
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

STEP_S = 30
"""Each step begins at a multiple of this. Work is due halfway, so that no race decides."""
STEPS = 24
SEEDS = (1, 4, 9)
"""Between them, these scenarios have an edit of failed work, and work that is due during a hold."""
EQUAL_NODES = (("scheduler", "worker"),) * 2
SEPARATE_ROLES = (("worker",), ("worker",), ("scheduler",))
WORKERS = range(2)
"""The places of the nodes that an outage stops."""
CLOCK_DOUBT_S = 600
"""After an outage, the nodes may need this long to confirm that their clocks are correct."""
RETRY = Retry(max=1, delay_s=1, jitter=0)
EVENTS = (
    *["add"] * 5,
    *["switch_receiver", "hold", "outage", "retry_all", "dismiss"] * 2,
    *("timed_hold", "cancel", "move", "redo", "expire_history"),
)
"""An event that is listed several times is chosen more often."""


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
        self.is_receiver_down = False
        self.clock_doubt_ends_s = 0

    async def add_recurring_jobs(self):
        """Add one job for each misfire policy, which is due in the middle of each step."""
        for policy in ("skip", "latest", "all"):
            misfire = Misfire(policy=policy)
            job = await self.small.job(policy, schedule="15,45 * * * * *", misfire=misfire)
            self.recurring.append(job)

    async def play(self):
        """Return what had happened after each step."""
        steps = []
        for _ in range(STEPS):
            await passes(self.until_next_step_s())
            event = self.random.choice(EVENTS)
            await getattr(self, f"on_{event}")()
            await passes(24)  # the work that is due at second 15 ends, with its retry
            await self.retry_skipped_and_missed()
            await passes(4)  # those runs end too, still within the step
            steps.append(await self.observe(event))
        return steps

    def until_next_step_s(self):
        return -(self.small.clock.now_us() - BASE_US) % (STEP_S * US) / US

    def random_due_us(self):
        """Return the middle of this step, or of one of the next three."""
        now_us = self.small.clock.now_us()
        step_us = BASE_US + round((now_us - BASE_US) / (STEP_S * US)) * STEP_S * US
        return step_us + self.random.choice((15, 45, 45, 75, 105)) * US

    def cursor(self):
        return Cursor(self.small.clock.now_us())

    async def observe(self, event):
        states = {job.name: await self.state(job) for job in self.reminders}
        finished, _ = await self.store.list_jobs(JobFilter(finished=True), Page(limit=99))
        for job in finished:
            assert states[job.name] == "over", f"{job.name} is listed as finished after {event}"

        # A reminder's calls count under its name, and those of a recurring job under each slot.
        recurring = {job.name for job in self.recurring}
        calls = Counter(
            (work.job_name, work.run.key.slot_us if work.job_name in recurring else None)
            for work in self.small.given
        )
        return Step(event, calls, states)

    async def state(self, job):
        """Return "retrying", "failed" or "expired" for failed work, else "waiting" or "over"."""
        undone = await self.store.count_failed(WorkFilter(job_ids=(job.id,)))
        if undone.total:
            if undone.retrying:
                return "retrying"
            return "failed" if undone.failed else "expired"
        has_slot = (await self.store.get_job(job.id)).next_slot_us is not None
        return "waiting" if has_slot or await self.unfinished_runs(job) else "over"

    async def unfinished_runs(self, job):
        where = RunFilter(job_id=job.id, states=UNFINISHED)
        return await self.store.list_runs(where, 99)

    async def random_reminder(self, *states):
        """Return a reminder in one of these states, or None."""
        found = [job for job in self.reminders if await self.state(job) in states]
        return self.random.choice(found) if found else None

    async def retry_skipped_and_missed(self):
        """Retry the reminders that a policy has kept from running, as their owner would."""
        for work in await self.store.list_failed(WorkFilter(), 99):
            if work.run.state in {"skipped", "missed"} and not work.is_retrying:
                await runs.retry(self.services, LOCAL, work.run.id)

    async def dismiss(self, job):
        await undone_work.dismiss(self.services, LOCAL, WorkSelection(job=job.id), self.cursor())

    def update_receiver(self):
        outcome = FAILED if self.is_receiver_down else DONE
        for job in self.reminders:
            self.small.script[job.name, "work"] = [(0, outcome)]

    # --- events -----------------------------------------------------------------------------------

    async def on_add(self):
        name = f"reminder {len(self.reminders)}"
        misfire = Misfire(policy=self.random.choice(("skip", "latest")))
        reminder = await self.add(name, self.random_due_us(), retry=RETRY, misfire=misfire)
        self.reminders.append(reminder)
        self.update_receiver()

    async def on_switch_receiver(self):
        self.is_receiver_down = not self.is_receiver_down
        self.update_receiver()

    async def on_hold(self):
        """Begin a global hold, or end it."""
        choice = self.random.choice(("skip", "once"))
        held = await self.store.list_holds()
        for hold in held:
            await holds.release(self.services, LOCAL, hold.id, choice)
        if not held:
            await holds.add(self.services, LOCAL, "all")

    async def on_timed_hold(self):
        """Hold everything for 20 s, which covers the work that is due in this step."""
        trusts_clock = self.small.clock.monotonic() > self.clock_doubt_ends_s
        if not await self.store.list_holds() and trusts_clock:
            end = holds.End(self.small.clock.now_us() + 20 * US, "skip")
            await holds.add(self.services, LOCAL, "all", end=end)

    async def on_outage(self):
        """Stop or kill each worker node, and start new ones two steps later."""
        cluster = self.small.cluster
        for place in WORKERS:
            if self.random.random() < 0.5:
                await cluster.stop(cluster.lives[place], 1)
            else:
                cluster.crash(cluster.lives[place], "killed")
        await passes(2 * STEP_S)
        for place in WORKERS:
            self.small.boot(place)
        self.clock_doubt_ends_s = self.small.clock.monotonic() + CLOCK_DOUBT_S

    async def on_retry_all(self):
        await undone_work.retry(self.services, LOCAL, WorkSelection(), self.cursor())

    async def on_dismiss(self):
        if job := await self.random_reminder("failed", "retrying", "expired"):
            await self.dismiss(job)

    async def on_cancel(self):
        if job := await self.random_reminder("waiting"):
            await self.cancel(job)

    async def on_move(self):
        if job := await self.random_reminder("waiting", "failed"):
            await self.move(job, self.random_due_us())

    async def on_redo(self):
        if await self.store.list_holds():
            return
        if job := await self.random_reminder("failed"):
            await self.redo(job)

    async def on_expire_history(self):
        """Do what the nodes do when the history has become too old."""
        await self.forget_settled_work()
        await self.store.purge(self.small.clock.now_us(), 10_000)
        await self.forget_settled_work()

    async def forget_settled_work(self):
        await self.store.forget_work(list(await self.store.settled_work(999)))


class OneTimeJob(Twin):
    """Each reminder is a job with the schedule `@at TIME`."""

    async def add(self, name, at_us, **fields):
        return await self.small.job(name, schedule=f"@at {time_text(at_us)}", **fields)

    async def cancel(self, job):
        await jobs.set_enabled(self.services, LOCAL, job.id, enabled=False)

    async def move(self, job, at_us):
        def edit(stored):
            return Draft(definition=replace(stored.definition, schedule=f"@at {time_text(at_us)}"))

        await jobs.change(self.services, LOCAL, job.id, edit)

    async def redo(self, job):
        await self.small.start(job)


class RunAtTime(Twin):
    """Each reminder is a deferred run of a job without a schedule."""

    async def add(self, name, at_us, **fields):
        job = await self.small.job(name, **fields)
        await future_runs.run_at(self.services, LOCAL, job, at_us)
        return job

    async def cancel(self, job):
        for run in await self.unfinished_runs(job):
            await runs.cancel(self.services, LOCAL, run.id)

    async def move(self, job, at_us):
        await self.cancel(job)
        await self.dismiss(job)
        await future_runs.run_at(self.services, LOCAL, job, at_us)

    async def redo(self, job):
        await undone_work.retry(self.services, LOCAL, WorkSelection(job=job.id), self.cursor())


def play(kind, roles, seed, *, with_recurring_jobs=False):
    """Play a scenario on a new cluster, and return its steps."""

    @on_small_cluster(roles=roles)
    async def scenario(small):
        twin = kind(small, seed)
        if with_recurring_jobs:
            await twin.add_recurring_jobs()
        return await twin.play()

    return scenario()


def assert_same_calls_and_states(steps, twin_steps):
    """Fail at the first step in which the twins differ, and name the job and both values."""
    assert any(step.calls for step in steps), "the scenario has made no call"

    events = []
    for step, twin in zip(steps, twin_steps, strict=True):
        when = f"after the event `{step.event}`, which followed {events}"
        for work in step.calls | twin.calls:
            assert step.calls[work] == twin.calls[work], f"the calls of {work} differ {when}"
        for name in step.states | twin.states:
            assert step.states.get(name) == twin.states.get(name), f"{name} differs {when}"
        events.append(step.event)


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("seed", SEEDS)
def test_a_one_time_job_ends_like_a_run_with_a_time(seed):
    with_jobs = play(OneTimeJob, EQUAL_NODES, seed)
    with_runs = play(RunAtTime, EQUAL_NODES, seed)

    assert_same_calls_and_states(with_jobs, with_runs)


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("seed", SEEDS)
def test_separate_roles_do_what_equal_nodes_do(seed):
    equal = play(OneTimeJob, EQUAL_NODES, seed, with_recurring_jobs=True)
    separate = play(OneTimeJob, SEPARATE_ROLES, seed, with_recurring_jobs=True)

    assert_same_calls_and_states(equal, separate)
