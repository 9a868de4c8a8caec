"""Missed slots and their recoveries are reported in bulk, with the answers of single reports.

On an overloaded node, many jobs miss a slot and succeed in the next, again and again. The tests
call the engine's parts on a SQLite store with one alert. All other jobs are due every second.
"""

import asyncio
import itertools
import random
from collections import Counter
from typing import get_args

import pytest
from msgspec.structs import replace

from everbell.core.alerts.deduplication import AlertStates
from everbell.core.health.brief import brief_facts
from everbell.core.health.records import note_resolved
from everbell.domain.alerts.alert_state import AlertState, alert_state_scope, encode_alert_state
from everbell.domain.alerts.alerts import decode_event, scope_of
from everbell.domain.health.finished_work import INTENDED
from everbell.domain.jobs.actions import NEW_ALERT_ON, NotifyAction
from everbell.domain.jobs.policies import Misfire
from everbell.domain.run import RetryDecision, Run, RunKey
from everbell.domain.runs.states import FINAL, State
from everbell.engine.planning.missed_slots import report_missed
from everbell.engine.results.successors import Successors
from everbell.ports.store import RunFilter
from everbell.stores import rows
from everbell.stores.sqlite import SqliteStore
from everbell.testing.virtual import SimClock
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    add_jobs,
    claim,
    decision,
    end,
    new_job,
    unclaimed,
)
from support.effort import EFFORT

ALERT = NotifyAction(to=("ops@example.com",), on=NEW_ALERT_ON)
EACH_SECOND = {"schedule": "* * * * * *", "misfire": Misfire(policy="skip")}
SUCCESS = RetryDecision(state="succeeded", failures="reset")


def clock_at(at_us):
    clock = SimClock(at_us)
    clock.now_us = lambda: at_us
    return clock


async def store_with_jobs(count):
    """Return a new store, its alert, and the ids of its other jobs."""
    store = SqliteStore.in_memory()
    alert = await add_job(store, "ops", cursor=None, action=ALERT)
    jobs = await add_jobs(store, *(new_job(f"j{n}", **EACH_SECOND) for n in range(count)))
    return store, alert, [job.id for job in jobs]


def connection_of(store):
    return store._writer._transaction.db


async def miss_a_slot_and_claim_the_next(store, clock, jobs, slot_us, nodes):
    """Let ``nodes`` nodes report the missed slots at once. Return the run of each job."""
    missed = unclaimed(slot_us, "missed", "misfire")
    claimed = claim(slot_us + SEC)
    decisions = [
        decision(job, unclaimed_slots=(missed,), claims=(claimed,), next_us=slot_us + 2 * SEC)
        for job in jobs
    ]
    await asyncio.gather(*(report_missed(store, clock, decisions) for _ in range(nodes)))
    replies = await store.decide("n1", decisions, clock.now_us())
    return [replace(reply.runs[0], started_us=clock.now_us()) for reply in replies]


async def succeed(store, clock, jobs, runs):
    """End all runs at once, and queue the alert's messages about that, as a node does."""
    end_us = clock.now_us() + 1
    successors = Successors(clock, store)
    messages = await asyncio.gather(
        *(successors.find(run, job, SUCCESS, end_us) for run, job in zip(runs, jobs, strict=True))
    )
    ends = [
        end(run, then=then, finished_us=end_us) for run, then in zip(runs, messages, strict=True)
    ]
    await store.finish(ends, end_us)


async def miss_and_recover(store, job_ids, *, times, nodes=1):
    """Let each job miss a slot and succeed in the next, several times in a row."""
    for number in range(times):
        slot_us = NOW + 2 * number * SEC
        clock = clock_at(slot_us + SEC)
        jobs = await store.get_jobs(job_ids)
        runs = await miss_a_slot_and_claim_the_next(store, clock, jobs, slot_us, nodes)
        await succeed(store, clock, jobs, runs)


async def count_statements(*, jobs):
    """Return how many statements the writer executes while this many jobs miss and recover."""
    store, _, job_ids = await store_with_jobs(jobs)
    executed = []
    connection_of(store).exec_trace = lambda _, sql, __: executed.append(sql) or True
    await miss_and_recover(store, job_ids, times=2)
    await store.close()
    return len(list(itertools.groupby(executed)))  # `executemany` repeats one statement


async def test_ten_times_the_jobs_take_only_a_few_more_statements():
    for_300_jobs = await count_statements(jobs=300)
    for_30_jobs = await count_statements(jobs=30)

    assert for_300_jobs - for_30_jobs < 30, "one statement for each job would add 270 or more"


@pytest.mark.parametrize("nodes", [1, 2])
async def test_each_miss_and_each_recovery_is_reported_once(nodes):
    store, alert, job_ids = await store_with_jobs(30)

    await miss_and_recover(store, job_ids, times=3, nodes=nodes)

    # The alert has two runs: its first message, and a summary with all events.
    summary, _first = await store.list_runs(RunFilter(job_id=alert.id), 10)
    events = [decode_event(value) for _, _, value in await store.recall([scope_of(summary.key)])]
    await store.close()
    reported = Counter((event.job_id, event.on) for event in events)
    three_of_each = {(job_id, on): 3 for job_id in job_ids for on in ("missed", "recovered")}
    assert reported == three_of_each


# --- brief facts: the little that an alert reads about a job, if that is enough -------------------

ASKED_US = NOW + 3600 * SEC
"""When the alert decides. The ages below are in seconds before this time."""
LATEST_SLOT_US = ASKED_US - SEC

# Runs, a person's `resolve` and the last report are all about a minute old, so that they come in
# any order. Work that is over 600 s old is overdue.
RUN_AGES_S = [50, 55, 60, 65, 70, 1000]
RESOLVED_AGE_S = 57
REPORT_AGES_S = (45, 75)
CURSOR_AGES_S = [0, 0, 0, 900]
STATES = [*get_args(State), *["succeeded", "missed", "skipped"] * 3]
"""All states, with more weight on those of an overloaded node."""


def random_run(chance, job, slot_us):
    """Return a run in any state. If runs may overlap, it can end after those of later slots."""
    state = chance.choice(STATES)
    is_manual = chance.random() < 0.1
    took_s = chance.choice([0, 8, 40]) if job.definition.overlap == "allow" else 0
    return Run(
        key=RunKey(slot_us, job.id, "m" if is_manual else ""),
        project_id=1,
        version=1,
        state=state,
        trigger="manual" if is_manual else "schedule",
        reason=chance.choice(["overlap", *INTENDED]) if state == "skipped" else "",
        due_us=slot_us,
        started_us=None if state in {"queued", "claimed", "missed", "skipped"} else slot_us,
        finished_us=slot_us + took_s * SEC + 1 if state in FINAL else None,
    )


async def add_job_with_random_history(store, chance, name):
    """Add a job with up to four runs. For one job in ten, a person has resolved its problems."""
    overlap = chance.choice(["skip", "allow"])
    cursor_us = ASKED_US - chance.choice(CURSOR_AGES_S) * SEC
    job = await add_job(store, name, cursor=cursor_us, overlap=overlap, **EACH_SECOND)
    for age_s in chance.sample(RUN_AGES_S, chance.randrange(5)):
        values = rows.run_values(random_run(chance, job, ASKED_US - age_s * SEC))
        insert = f"INSERT INTO runs ({rows.RUN}) VALUES ({rows.question_marks(len(values))})"
        connection_of(store).execute(insert, values)
    if chance.random() < 0.1:
        await note_resolved(store, job.id, ASKED_US - RESOLVED_AGE_S * SEC)
    return job


class OpenAlert:
    """An alert that has reported a missed slot of a job. ``facts=None`` reads the full facts."""

    def __init__(self, store, alert, job, reported_us):
        self.store, self.alert, self.job = store, alert, job
        self.state = AlertState(on="missed", run="", at_us=reported_us)
        self.key = RunKey(LATEST_SLOT_US, job.id)

    async def news_of_a_miss(self, *, facts):
        """Return what the alert reports if the latest slot is missed; None = nothing."""
        states = await self._reset_and_read(facts)
        return await states.on_missed(self.alert, self.key.id, LATEST_SLOT_US, LATEST_SLOT_US)

    async def news_of_a_success(self, *, facts):
        """Return what the alert reports if the latest slot succeeds; None = nothing."""
        states = await self._reset_and_read(facts)
        run = Run(key=self.key, project_id=1, version=1, state="running", started_us=LATEST_SLOT_US)
        return await states.on_end(self.alert, run, SUCCESS)

    async def _reset_and_read(self, facts):
        connection_of(self.store).execute(
            "REPLACE INTO remembered VALUES (?, ?, ?, 0)",
            (alert_state_scope(self.job.id), str(self.alert.id), encode_alert_state(self.state)),
        )
        return await AlertStates.read(self.store, self.job, ASKED_US, facts)


async def test_brief_facts_give_the_answers_of_all_facts():
    store, alert, _ = await store_with_jobs(0)
    chance = random.Random(1)
    compared = Counter()

    for number in range(300 * EFFORT):
        job = await add_job_with_random_history(store, chance, f"j{number}")
        reported_us = ASKED_US - chance.randrange(*REPORT_AGES_S) * SEC
        open_alert = OpenAlert(store, alert, job, reported_us)

        # A job has no brief facts if they wouldn't be enough.
        if brief := await brief_facts(store, [job], ASKED_US, with_passed=True):
            expected = await open_alert.news_of_a_miss(facts=None)
            assert await open_alert.news_of_a_miss(facts=brief[job.id]) == expected, job.name
            compared["silent miss" if expected is None else "reported miss"] += 1

        if brief := await brief_facts(store, [job], ASKED_US, with_passed=False):
            expected = await open_alert.news_of_a_success(facts=None)
            assert await open_alert.news_of_a_success(facts=brief[job.id]) == expected, job.name
            compared["silent success" if expected is None else "reported recovery"] += 1
    await store.close()

    # The random histories have led to each important answer often enough.
    assert compared["silent miss"] > 20
    assert compared["reported miss"] > 20
    assert compared["reported recovery"] > 20
