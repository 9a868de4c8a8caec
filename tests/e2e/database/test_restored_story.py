"""After a restore, exactly the jobs run that `--dry-run` has named, and none before the release.

The backup has three daily jobs in each of the SITUATIONS. A job's name includes its situation, as
in `job-1-late`, and each run appends that name to the file `ran`. The seed chooses the jobs that
have their own hold, the end of an earlier global hold, and the jobs for `--skip`.
"""

import asyncio
import contextlib
import json
import random
import re
import time

import pytest
from msgspec.structs import replace

from everbell.bootstrap.storage import open_store
from everbell.config.schema import Database, Settings
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.policies import Retry
from everbell.domain.times import US
from everbell.ports.store import NewJob
from support.contracts.making import claimed, definition, end, hold
from support.effort import EFFORT
from support.processes import program
from support.processes.nodes import STEADY_NODE, NodeProcess, until

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(300)]

HOUR_US = 3600 * US
SITUATIONS = (
    "idle",  # its first slot is in 23 hours; in all other situations, that was an hour ago
    "late",  # no node has claimed the slot
    "on-a-node",  # it is running on a node that won't return
    "on-an-agent",  # it is running on an agent
    "claimed-retry",  # it has failed, and its node keeps the retry
    "queued-retry",  # it has failed, and its node has handed the retry back
)
"""What a job is doing at the moment of the backup."""
JOBS = {f"job-{number}-{situation}": situation for number, situation in enumerate(3 * SITUATIONS)}


async def add_daily_job(store, number, name, directory, created_us):
    action = CommandAction(argv=("sh", "-c", f"echo {name} >> {directory}/ran"))
    new = NewJob(
        uuid=f"00000000-0000-4000-8000-{number:012}",
        project_id=1,
        definition=definition(name, action=action, schedule="@every 24h", retry=Retry(max=1)),
        next_slot_us=created_us + 24 * HOUR_US,
    )
    [job] = await store.add_jobs([new], created_us)
    return job


async def add_active_run(store, job, situation, at_us):
    machine = "a9-0123abcd-1" if situation == "on-an-agent" else "gone"
    run = await claimed(store, job, machine, at_us)
    job = await store.get_job(job.id)
    await store.change_job(replace(job, next_slot_us=at_us + 24 * HOUR_US), job.version, at_us)
    if situation in {"on-a-node", "on-an-agent"}:
        await store.mark_running([(run, at_us)])
        return

    failure = end(run, state="failed", started_us=at_us, finished_us=at_us, next_due_us=at_us + US)
    [answer] = await store.finish([failure], at_us)
    if situation == "queued-retry":
        await store.hand_back([answer.run], at_us)


async def add_jobs_and_holds(store, directory, chance):
    """Put each job into its situation. Return the names of those that have their own hold."""
    now_us = time.time_ns() // 1000
    held = set()
    for number, (name, situation) in enumerate(JOBS.items()):
        age_us = HOUR_US if situation == "idle" else 25 * HOUR_US
        job = await add_daily_job(store, number, name, directory, created_us=now_us - age_us)
        if situation not in {"idle", "late"}:
            await add_active_run(store, job, situation, at_us=now_us - HOUR_US)
        if chance.random() < 0.2:
            own_hold = replace(hold("job", job.id), created_us=now_us, pause_retries=True)
            await store.add_hold(own_hold)
            held.add(name)

    # The earlier global hold has no end, has ended, or ends in an hour.
    until_us = chance.choice((None, now_us - 2 * HOUR_US, now_us + HOUR_US))
    await store.add_hold(replace(hold(), created_us=now_us - 3 * HOUR_US, until_us=until_us))
    return held


async def fill_database(url, directory, chance):
    store = await open_store(Settings(database=Database(url=url)), directory)
    try:
        return await add_jobs_and_holds(store, directory, chance)
    finally:
        await store.close()


def back_up(node, url):
    """Return the argument for `everbell restore`. PostgreSQL itself stands in for a loaded dump."""
    if url.startswith("postgres"):
        return "--after-pg-restore"
    node.cli("backup", "copy.db")
    return "copy.db"


def announced_jobs(plan):
    """Return the names in "jobs whose active run is repeated" and "jobs that may catch up"."""
    lists = [line for line in plan.splitlines() if line.startswith("jobs ")]
    return set(re.findall(r"`(job-\d+-[a-z-]+)`", " ".join(lists)))


def release_the_global_hold(node):
    holds = json.loads(node.cli("hold", "list", "--json"))["data"]
    [hold_id] = [stored["id"] for stored in holds if stored["scope"] == "all"]
    node.cli("hold", "release", str(hold_id), "--missed", "once")


def jobs_that_ran(directory):
    path = directory / "ran"
    return sorted(path.read_text().split()) if path.exists() else []


@pytest.fixture(params=["sqlite", "postgres", "rqlite"])
def url(request):
    if request.param == "postgres":
        server = request.getfixturevalue("postgres_server")
        return server.url(server.new_database())
    if request.param == "rqlite":
        cluster = request.getfixturevalue("rqlite_cluster")
        cluster.empty()
        return cluster.url
    return "sqlite:///everbell.db"


@pytest.mark.parametrize("seed", range(1 + EFFORT // 5))
def test_a_restore_starts_what_it_has_announced(url, tmp_path, seed):
    chance = random.Random(f"{url.partition(':')[0]}/{seed}")
    node = NodeProcess(tmp_path, f'{STEADY_NODE}\n[database]\nurl = "{url}"\n')
    node.cli("init")
    held = asyncio.run(fill_database(url, tmp_path, chance))
    source = back_up(node, url)
    skipped = chance.sample(list(JOBS), 3)
    restore = ["restore", source, "--activate", "--hold", *(f"--skip={name}" for name in skipped)]

    # A dry run announces the jobs that will start.
    plan = program.run([*restore, "--dry-run"], tmp_path).stderr
    announced = announced_jobs(plan)
    assert len(announced) >= len(JOBS) // 2, plan

    # After the real restore, nothing runs under its hold.
    node.cli(*restore, "--yes")
    with contextlib.closing(node):
        node.start()
        until(lambda: not node.runs("&state=claimed,running"), 60, "the runs are taken over")
        time.sleep(1.5)  # in which a hold that has ended would be released
        assert jobs_that_ran(tmp_path) == []

        # After the release, each announced job runs once, unless it has its own hold.
        release_the_global_hold(node)
        expected = sorted(announced - held)
        until(lambda: len(jobs_that_ran(tmp_path)) >= len(expected), 30, "the announced jobs run")
        time.sleep(1)  # in which a further job would run
        ran = jobs_that_ran(tmp_path)
        assert set(ran) - announced == set(), "these jobs ran without an announcement"
        assert set(ran) & held == set(), "these jobs ran despite their own hold"
        assert ran == expected, "an announced job didn't run, or ran twice"
