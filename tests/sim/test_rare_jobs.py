"""For two years, rare jobs behave like twins whose history never expires."""

import random
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from everbell.core.health.durations import of_successes
from everbell.core.health.failures import compare
from everbell.core.health.health import Examiner
from everbell.core.last_runs import last_runs_of
from everbell.core.pipelines.needed import read_slots
from everbell.domain.alerts.alerts import decode_event, scope_of
from everbell.domain.job import NEW_ALERT_ON, NotifyAction, compile_schedule
from everbell.domain.run import RetryDecision, Run, RunKey
from everbell.domain.runs.keys import INSTEAD, retry_key
from everbell.domain.runs.summaries import KEPT
from everbell.domain.times import DAY_US, HOUR_US
from everbell.engine.results.successors import Successors
from everbell.engine.upkeep.retention import Retention
from everbell.stores.sqlite import SqliteStore
from everbell.usecases.alerts.health_alerts import check_failing, report_health
from everbell.usecases.health.job_health import last_successes
from support.contracts.making import NOW, SEC, add_job, decision, end, new_run, unclaimed
from support.effort import EFFORT

SCHEDULES = ("0 6 * * 1", "0 6 1 * *", "0 6 1 1,4,7,10 *", "0 6 1 1 *")
FATES = (*["succeeds"] * 8, "is short", "fails", "is retried", "is skipped", "is moved")
PRIVATE = "card 4111"


class Clock:
    """Only moves when a test sets it."""

    at_us = NOW

    def now_us(self):
        return self.at_us

    certain_us = now_us

    def monotonic(self):
        return self.at_us / SEC

    def agrees_with_database(self):
        return True

    async def sleep(self, _seconds=0):
        pass


class Installation:
    """Does a node's work every few days, because a whole node would poll for two years."""

    def __init__(self, history_days, seed):
        self.store = SqliteStore.in_memory()
        self.clock = Clock()
        self.events = []
        self.ids = []
        self._chance = random.Random(seed)
        self._retention = Retention(self.clock, self.store, history_days, audit_days=1)
        self._successors = Successors(self.clock, self.store)
        uncached = SimpleNamespace(get=lambda clock, _, read: read(clock.sleep))
        self._services = SimpleNamespace(store=self.store, clock=self.clock, recent=uncached)

    async def add_jobs(self):
        alert = NotifyAction(to=("ops@example.com",), on=NEW_ALERT_ON)
        await add_job(self.store, "ops", cursor=None, action=alert)
        for number, schedule in enumerate(SCHEDULES):
            job = await add_job(self.store, f"j{number}", schedule=schedule)
            await self.store.change_job(replace(job, next_slot_us=next_slot(job, NOW)), 1, NOW)
            self.ids.append(job.id)

    async def live_until(self, until_us):
        for job in await self.store.get_jobs(self.ids):
            if job.next_slot_us <= until_us:
                await self._decide(job, self._chance.choice(FATES))
        self.clock.at_us = until_us
        await report_health(self._services)
        await check_failing(self._services)
        while await self._retention.delete_batch() != Retention.period_s:
            pass

    async def _decide(self, job, fate):
        slot_us = job.next_slot_us
        self.clock.at_us = slot_us
        is_skipped = fate in {"is skipped", "is moved"}
        marks = (
            {"unclaimed_slots": (unclaimed(slot_us, "skipped", f"by_hand: {PRIVATE}"),)}
            if is_skipped
            else {}
        )
        planned = decision(job, next_us=next_slot(job, slot_us), **marks)
        [decided] = await self.store.decide("n1", [planned], slot_us)
        for run in decided.runs:
            await self._end(job, run, fate)
        slot = RunKey(slot_us, job.id)
        if fate == "is retried":
            await self._repeat(job, slot, retry_key(slot, slot_us, "0a1b2c3d"), "retry")
        elif fate == "is moved":
            await self._repeat(job, slot, RunKey(slot_us + SEC, job.id, f"{INSTEAD}1"), "manual")

    async def _repeat(self, job, slot, key, trigger, fates=("succeeds", "fails")):
        self.clock.at_us += SEC
        await self.store.enqueue(replace(new_run(job, trigger=trigger), key=key, work=slot), NOW)
        [run] = await self.store.take_queued("n1", self.clock.at_us, 1, [key])
        await self._end(job, run, self._chance.choice(fates))

    async def _end(self, job, run, fate):
        run = replace(run, started_us=self.clock.at_us)
        self.clock.at_us += (1 if fate == "is short" else self._chance.randrange(200, 280)) * SEC
        now_us = self.clock.at_us
        result = {"state": "succeeded", "failures": "reset"}
        if fate in {"fails", "is retried"}:
            result = {"state": "failed", "failures": "count"}
        messages = await self._successors.find(run, job, RetryDecision(**result), now_us)
        for _, _, event in await self.store.recall({scope_of(sent.key) for sent in messages}):
            self.events.append(decode_event(event))
        times = {"started_us": run.started_us, "finished_us": now_us}
        await self.store.finish([end(run, error=PRIVATE, **times, **result)], now_us)

    async def observe(self):
        """Return what each reader of results says about each job."""
        store = self.store
        now_us = self.clock.at_us
        seen = {"metric": await last_successes(self._services, 10), "alerts": self.events}
        last = await last_runs_of(store, await store.get_jobs(self.ids), now_us)
        for job in await store.get_jobs(self.ids):
            key = RunKey(now_us, job.id)
            probe = Run(key=key, project_id=1, version=1, state="failed", started_us=now_us)
            success = (await compare(store, probe, shows_machines=False)).success
            [need] = await read_slots(store, [(job, now_us)])
            problems = await Examiner(store, now_us).problems(job)
            begun, _ = last[job.id]
            seen[job.name] = {
                "health": [(found.code, found.since_us, found.failures) for found in problems],
                "last run": begun and (begun.key, begun.state, begun.finished_us),
                "last success": success and success.finished_us,
                "durations": await of_successes(store, probe),
                "need": (need.state, need.slot_us),
            }
        return seen


def next_slot(job, after_us):
    return compile_schedule(job.definition, job.uuid, job.created_us).next_us(after_us)


def noon(day):
    return NOW - NOW % DAY_US + day * DAY_US + 12 * HOUR_US


@pytest.mark.parametrize("seed", range(EFFORT))
async def test_health_alerts_metrics_and_needs_agree(seed):
    expiring = Installation(30, seed)
    twin = Installation(10_000, seed)
    await expiring.add_jobs()
    await twin.add_jobs()

    for day in range(0, 730, 3):
        await expiring.live_until(noon(day))
        await twin.live_until(noon(day))
        assert await expiring.observe() == await twin.observe(), day

    summaries = await expiring.store.read_summaries(expiring.ids)
    assert len(summaries) == len(SCHEDULES)
    assert max(map(len, summaries.values())) <= 2 * KEPT
    assert PRIVATE not in repr(summaries)
    if seed == 0:  # other seeds may never have a short run after enough ordinary ones
        assert {event.on for event in twin.events} >= {"failure", "recovered", "short"}
    await expiring.store.close()
    await twin.store.close()


async def test_an_older_summary_does_not_stand_in_for_the_required_slot():
    site = Installation(30, seed=0)
    await site.add_jobs()
    for day in range(0, 200, 3):
        await site.live_until(noon(day))
    quarterly = await site.store.get_job(site.ids[2])
    summaries = (await site.store.read_summaries([quarterly.id]))[quarterly.id]
    latest = [run.key for run, slot_us in summaries if slot_us == summaries[0].work_slot_us]

    await site.store.change_summaries([], latest)  # as if a node of 1.6 had deleted that slot

    [need] = await read_slots(site.store, [(quarterly, site.clock.at_us)])
    assert any(run.state == "succeeded" for run, _ in summaries[len(latest) :])
    assert need.state == "no_run"
    await site.store.close()


async def test_a_late_retry_counts_while_it_outlasts_its_slot():
    site = Installation(30, seed=0)
    await site.add_jobs()
    yearly = await site.store.get_job(site.ids[3])
    slot = RunKey(yearly.next_slot_us, yearly.id)
    await site._decide(yearly, "fails")
    site.clock.at_us += 10 * DAY_US
    retry = retry_key(slot, site.clock.at_us, "0a1b2c3d")
    await site._repeat(yearly, slot, retry, "retry", fates=["succeeds"])

    for days in (20, 35, 45):
        await site.live_until(slot.slot_us + days * DAY_US)

        yearly = await site.store.get_job(yearly.id)
        [need] = await read_slots(site.store, [(yearly, site.clock.at_us)])
        assert need.state == "succeeded", days
    await site.store.close()
