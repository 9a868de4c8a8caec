"""After a restore, exactly the jobs run that `--dry-run` has named, and none before the release."""

import asyncio
import json
import random
import re
import time

import pytest
from msgspec.structs import replace

from everbell.bootstrap.storage import open_store
from everbell.config.schema import Database, Settings
from everbell.domain.job import US, CommandAction, Retry
from everbell.ports.store import NewJob
from support.contracts.making import claimed, definition, end, hold
from support.effort import EFFORT
from support.processes import program
from support.processes.nodes import STEADY_NODE, NodeProcess, until

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(300)]

HOUR_US = 3600 * US
SITUATIONS = ("idle", "late", "on a node", "on an agent", "claimed retry", "queued retry")
"""What a job is doing at the moment of the backup."""
JOBS = 3 * len(SITUATIONS)


async def play(store, directory, chance):
    """Put jobs into each situation, and add holds. Return the jobs that stay held, by name."""
    now_us = time.time_ns() // 1000
    held = set()
    for number in range(JOBS):
        name = f"job-{number}"
        situation = SITUATIONS[number % len(SITUATIONS)]
        # Each job has one slot a day. Unless it is idle, that was an hour ago.
        created_us = now_us - (1 if situation == "idle" else 25) * HOUR_US
        action = CommandAction(argv=("sh", "-c", f"echo {name} >> {directory}/ran"))
        new = NewJob(
            uuid=f"00000000-0000-4000-8000-{number:012}",
            project_id=1,
            definition=definition(name, action=action, schedule="@every 24h", retry=Retry(max=1)),
            next_slot_us=created_us + 24 * HOUR_US,
        )
        [job] = await store.add_jobs([new], created_us)
        if situation not in {"idle", "late"}:
            await start(store, job, situation, now_us - HOUR_US)
        if chance.random() < 0.2:
            paused = replace(hold("job", job.id), created_us=now_us, pause_retries=True)
            await store.add_hold(paused)
            held.add(name)
    until_us = chance.choice((None, now_us - 2 * HOUR_US, now_us + HOUR_US))
    await store.add_hold(replace(hold(), created_us=now_us - 3 * HOUR_US, until_us=until_us))
    return held


async def start(store, job, situation, at_us):
    machine = "a9-0123abcd-1" if situation == "on an agent" else "gone"
    run = await claimed(store, job, machine, at_us)
    job = await store.get_job(job.id)
    await store.change_job(replace(job, next_slot_us=at_us + 24 * HOUR_US), job.version, at_us)
    if "retry" not in situation:
        await store.mark_running([(run, at_us)], at_us)
        return
    failure = end(run, state="failed", started_us=at_us, finished_us=at_us, next_due_us=at_us + US)
    [answer] = await store.finish([failure], at_us)
    if situation == "queued retry":
        await store.hand_back([answer.run], at_us)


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

    async def prepare():
        store = await open_store(Settings(database=Database(url=url)), tmp_path)
        try:
            return await play(store, tmp_path, chance)
        finally:
            await store.close()

    def ran():
        path = tmp_path / "ran"
        return sorted(path.read_text().split()) if path.exists() else []

    held = asyncio.run(prepare())
    source = "--after-pg-restore" if url.startswith("postgres") else "copy.db"
    if source == "copy.db":
        node.cli("backup", source)
    skipped = [f"job-{number}" for number in chance.sample(range(JOBS), 3)]
    restore = ["restore", source, "--hold", *(f"--skip={name}" for name in skipped)]
    plan = program.run([*restore, "--dry-run"], tmp_path).stderr
    lists = [line for line in plan.splitlines() if line.startswith("jobs ")]
    announced = set(re.findall(r"`(job-\d+)`", " ".join(lists)))
    assert len(announced) >= JOBS // 2
    node.cli(*restore, "--yes")
    try:
        node.start()
        until(lambda: not node.runs("&state=claimed,running"), 60, "the runs are taken over")
        time.sleep(1.5)  # in which a hold that has ended would be released
        assert ran() == []
        holds = json.loads(node.cli("hold", "list", "--json"))["data"]
        [hold_id] = [stored["id"] for stored in holds if stored["scope"] == "all"]
        node.cli("hold", "release", str(hold_id), "--missed", "once")
        expected = sorted(announced - held)
        until(lambda: len(ran()) >= len(expected), 30, "the announced jobs have run")
        time.sleep(1)
        assert ran() == expected
    finally:
        node.close()
