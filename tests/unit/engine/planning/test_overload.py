"""Missed slots and their recoveries are reported in bulk, with the answers of single reports."""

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
from everbell.domain.job import NEW_ALERT_ON, Misfire, NotifyAction
from everbell.domain.run import FINAL, RetryDecision, Run, RunKey, State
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


async def miss_and_recover(store, job_ids, slot_us, nodes=1):
    """Let each job miss a slot, which ``nodes`` report at once, and succeed in the next."""
    clock = clock_at(slot_us + SEC)
    missed = {
        "unclaimed_slots": (unclaimed(slot_us, "missed", "misfire"),),
        "claims": (claim(slot_us + SEC),),
    }
    jobs = await store.get_jobs(job_ids)
    decisions = [decision(job, next_us=slot_us + 2 * SEC, **missed) for job in jobs]
    await asyncio.gather(*(report_missed(store, clock, decisions) for _ in range(nodes)))
    decided = await store.decide("n1", decisions, clock.now_us())
    runs = [replace(one.runs[0], started_us=clock.now_us()) for one in decided]
    successors = Successors(clock, store)
    at_us = clock.now_us() + 1
    followers = await asyncio.gather(
        *(successors.find(run, job, SUCCESS, at_us) for run, job in zip(runs, jobs, strict=True))
    )
    ends = [
        end(run, then=then, finished_us=at_us) for run, then in zip(runs, followers, strict=True)
    ]
    await store.finish(ends, at_us)


async def with_jobs(count):
    store = SqliteStore.in_memory()
    alert = await add_job(store, "ops", cursor=None, action=ALERT)
    jobs = await add_jobs(store, *(new_job(f"j{n}", **EACH_SECOND) for n in range(count)))
    return store, alert, [job.id for job in jobs]


async def test_the_statements_grow_with_the_batches_and_not_with_the_jobs():
    async def statements(count):
        store, _, job_ids = await with_jobs(count)
        executed = []
        store._writer._transaction.db.exec_trace = lambda _, sql, __: executed.append(sql) or True
        for number in range(2):
            await miss_and_recover(store, job_ids, NOW + 2 * number * SEC)
        await store.close()
        return len(list(itertools.groupby(executed)))  # `executemany` repeats one statement

    assert await statements(300) < await statements(30) + 30


@pytest.mark.parametrize("nodes", [1, 2])
async def test_each_miss_and_each_recovery_is_reported_once(nodes):
    store, alert, job_ids = await with_jobs(30)

    for number in range(3):
        await miss_and_recover(store, job_ids, NOW + 2 * number * SEC, nodes)

    summary, _first = await store.list_runs(RunFilter(job_id=alert.id), 10)
    events = [decode_event(value) for _, _, value in await store.recall([scope_of(summary.key)])]
    await store.close()
    expected = dict.fromkeys(itertools.product(job_ids, ("missed", "recovered")), 3)
    assert Counter((event.job_id, event.on) for event in events) == expected


def random_run(chance, job, slot_us):
    state = chance.choice([*get_args(State), *["succeeded", "missed", "skipped"] * 3])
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


async def test_brief_facts_give_the_answers_of_all_facts():
    store, alert, _ = await with_jobs(0)
    now_us = NOW + 3600 * SEC
    chance = random.Random(1)
    seen = Counter()
    for number in range(300 * EFFORT):
        overlap = chance.choice(["skip", "allow"])
        cursor_us = now_us - chance.choice([0, 0, 0, 900]) * SEC
        job = await add_job(store, f"j{number}", cursor=cursor_us, overlap=overlap, **EACH_SECOND)
        for age_s in chance.sample([50, 55, 60, 65, 70, 1000], chance.randrange(5)):
            values = rows.run_values(random_run(chance, job, now_us - age_s * SEC))
            insert = f"INSERT INTO runs ({rows.RUN}) VALUES ({rows.question_marks(len(values))})"
            store._writer._transaction.db.execute(insert, values)
        if chance.random() < 0.1:
            await note_resolved(store, job.id, now_us - 57 * SEC)
        alert_state = AlertState(on="missed", run="", at_us=now_us - chance.randrange(45, 75) * SEC)

        for is_miss in (True, False):
            brief = await brief_facts(store, [job], now_us, with_passed=is_miss)
            if brief:
                question = (store, alert, job, alert_state, now_us, is_miss)
                expected = await answer(*question, facts=None)
                assert await answer(*question, facts=brief[job.id]) == expected, number
                seen[is_miss, expected is None] += 1
    await store.close()
    assert min(seen[True, True], seen[True, False], seen[False, False]) > 20


async def answer(store, alert, job, alert_state, now_us, is_miss, *, facts):
    """Return what an alert with an open alert state says about a missed slot, or a success."""
    store._writer._transaction.db.execute(
        "REPLACE INTO remembered VALUES (?, ?, ?, 0)",
        (alert_state_scope(job.id), str(alert.id), encode_alert_state(alert_state)),
    )
    alert_states = await AlertStates.read(store, job, now_us, facts)
    key = RunKey(now_us - SEC, job.id)
    if is_miss:
        return await alert_states.on_missed(alert, key.id, key.slot_us, key.slot_us)
    run = Run(key=key, project_id=1, version=1, state="running", started_us=key.slot_us)
    return await alert_states.on_end(alert, run, SUCCESS)
