"""Measures a store alone. One cycle claims a slot, moves its cursor and stores the result."""

import time
from pathlib import Path

from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.ledger.decision import Claim, Decision
from everbell.domain.projects.project import Project
from everbell.ports.store import Finish, NewJob, Store
from everbell.stores.sqlite import SqliteStore

SEC = 1_000_000
START = 1_763_712_000_000_000


async def fill(store: Store, jobs: int) -> None:
    """Add jobs that are all due at once."""
    await store.add_project(
        Project(id=0, uuid="p", name="p", description="", created_us=START, updated_us=START)
    )
    definitions = [
        Definition(name=f"job {number}", action=CommandAction(argv=("true",)))
        for number in range(jobs)
    ]
    await store.add_jobs(
        [
            NewJob(uuid=it.name, project_id=1, definition=it, next_slot_us=START)
            for it in definitions
        ],
        START,
    )


async def cycles(store: Store, batch: int, rounds: int) -> dict[str, float]:
    """Return cycles per second, and the time of each method."""
    spent = {"due": 0.0, "decide": 0.0, "finish": 0.0}
    for number in range(rounds):
        now = START + number * SEC
        before = time.perf_counter()
        due = await store.due(now, batch)
        spent["due"] += time.perf_counter() - before
        decisions = [
            Decision(
                job_id=job.id,
                project_id=job.project_id,
                version=job.version,
                cursor_us=now,
                next_slot_us=now + SEC,
                claims=(Claim(slot_us=now, due_us=now, trigger="schedule", max_active=1),),
            )
            for job in due
        ]
        before = time.perf_counter()
        decided = await store.decide("node", decisions, now)
        spent["decide"] += time.perf_counter() - before
        ends = [
            Finish(
                run=run,
                state="succeeded",
                started_us=now,
                finished_us=now,
                code=0,
                failures="reset",
            )
            for answer in decided
            for run in answer.runs
        ]
        before = time.perf_counter()
        finished = await store.finish(ends, now)
        spent["finish"] += time.perf_counter() - before
        if sum(it.outcome == "stored" for it in finished) != batch:
            message = "a finish was lost"
            raise SystemExit(message)
    count = batch * rounds
    return {
        "cycles_per_s": count / (spent["decide"] + spent["finish"]),
        **{f"{verb}_us": seconds / count * 1e6 for verb, seconds in spent.items()},
    }


async def through_the_store(path: Path, batch: int, rounds: int) -> dict[str, float]:
    """Return the figures of a new file."""
    store = await SqliteStore.open(path)
    await fill(store, batch)
    found = await cycles(store, batch, rounds)
    await store.close()
    return found
