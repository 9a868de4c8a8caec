"""The jobs and the history of the installation that is measured.

`python -m bench.everyday.installation FILE` stores the history in a SQLite file.
"""

import random
import sqlite3
import sys
import time
from pathlib import Path
lazy import asyncio

lazy import msgspec

lazy from everbell.domain.jobs.compiled_schedule import compile_schedule
lazy from everbell.domain.jobs.definition import Definition
lazy from everbell.domain.ledger.decision import Claim, Decision
lazy from everbell.ports.output import OutputChunk
lazy from everbell.ports.store import Finish
lazy from everbell.stores.sqlite import SqliteStore

RECEIVER_PORT = 8471
RECEIVER = f"http://127.0.0.1:{RECEIVER_PORT}"
DAYS = 14
DAY_US = 86_400_000_000
PROJECTS = ("default", "billing", "shop", "data", "ops")
ZONES = ("UTC", "Europe/Berlin", "America/New_York", "Asia/Tokyo", "Australia/Sydney")


def schedule_of(number, dice):
    """Return the schedule fields of a job. Each hundred jobs have the same mix."""
    place, minute, hour = number % 100, dice.randrange(60), dice.randrange(24)
    if place == 0:
        return {"schedule": "*/5 * * * *"}
    if place < 3:
        return {"schedule": "@every 30m", "jitter": "2m"}
    if place < 13:
        return {"schedule": f"{minute} * * * *"}
    if place < 18:
        return {"schedule": f"{minute} */6 * * *", "timezone": dice.choice(ZONES)}
    if place < 50:
        return {"schedule": f"{minute} {hour} * * *", "timezone": dice.choice(ZONES)}
    if place < 68:
        return {"schedule": f"daily at {hour:02}:{minute:02}", "jitter": "10m"}
    if place < 83:
        holidays = ["--01-01", "--05-01", "--10-03", "--12-24..--12-26"]
        fields = {"schedule": f"{minute} {hour} * * mon-fri", "timezone": "Europe/Berlin"}
        return fields | {"exclude": holidays}
    if place < 90:
        return {"schedule": f"{minute} {hour} * * {dice.randrange(7)}"}
    if place < 95:
        return {"schedule": f"{minute} {hour} {dice.randint(1, 28)} * *", "on_day_off": "next"}
    return {}


def action_of(number):
    if number % 10 < 3:
        return {"kind": "http", "url": f"{RECEIVER}/hooks/{number}", "headers": {"X-Team": "web"}}
    if number % 10 < 7:
        line = f'cd /tmp && echo "export {number} $(date +%F)" | tr a-z A-Z && echo done 2>&1'
        return {"kind": "command", "argv": ["bash", "-o", "pipefail", "-c", line], "cwd": "/tmp"}
    if number % 10 < 9:
        return {"kind": "command", "argv": ["echo", "--part", str(number)], "env": {"LEVEL": "9"}}
    return {"kind": "script", "text": f"set -e\nfor it in a b; do echo $it {number}; done\n"}


def jobs_of(count):
    dice = random.Random(count)
    jobs = []
    for number in range(count):
        job = {
            "name": f"task-{number}",
            "project": PROJECTS[number // 7 % len(PROJECTS)],
            "description": f"Part {number} of the daily work",
            "tags": [f"team-{number % 8}", dice.choice(("critical", "batch", "report"))],
            "action": action_of(number),
        }
        if number % 4 == 0:
            job |= {"retry": {"max": 3, "delay": "30s"}, "timeout": "20m"}
        if number % 25 == 20:
            job["misfire"] = {"policy": "all"}
        jobs.append(job | schedule_of(number, dice))
    for number in range(95, count, 100):  # five chains in each hundred
        for step in range(5):
            first, follower = jobs[number - 60 + step], jobs[number + step]
            follower["project"] = first["project"]
            first["then"] = [{"job": follower["name"]}]
    alert = {"name": "team", "action": {"kind": "notify", "to": [f"{RECEIVER}/alerts"]}}
    return [*jobs, alert]


def fill(path):
    """Make the jobs two weeks old, and store the runs of that time. One in a hundred has failed."""
    now = time.time_ns() // 1000
    begin = now - DAYS * DAY_US
    dice = random.Random(1)
    jobs = {}
    with sqlite3.connect(path) as db:
        db.execute("UPDATE jobs SET created_us = ?1, updated_us = ?1", (begin,))
        db.execute("UPDATE job_versions SET since_us = ?", (begin,))
        query = "SELECT id, uuid, project_id, definition FROM jobs JOIN definitions ON job_id = id"
        for job_id, uuid, project_id, text in db.execute(query).fetchall():
            definition = msgspec.json.decode(text, type=Definition)
            if schedule := compile_schedule(definition, uuid, begin):
                slot = schedule.next_us(begin)
                jobs[job_id] = [project_id, schedule, slot, definition.misfire.policy == "all"]
                db.execute("UPDATE jobs SET next_slot_us = ? WHERE id = ?", (slot, job_id))
    db.close()

    def decisions(until):
        for job_id, job in jobs.items():
            project_id, schedule, cursor, _ = job
            claims = []
            while job[2] <= until:
                claims.append(Claim(job[2], job[2], "schedule", None))
                job[2] = schedule.next_us(job[2])
            if claims:
                yield Decision(job_id, project_id, 1, cursor, job[2], tuple(claims))

    def end_of(run):
        job_id, slot = run.key.job_id, run.key.slot_us
        fails = dice.random() < 0.01 or job_id % 100 == 41
        lines = [f"step {it}: read {dice.randrange(9999)} rows\n" for it in range(job_id % 30 + 1)]
        data = ("".join(lines) + ("error: connection refused\n" if fails else "")).encode()
        end = Finish(
            run=run,
            state="failed" if fails else "succeeded",
            started_us=slot + 3000,
            finished_us=slot + dice.randrange(100_000, 9_000_000),
            code=int(fails),
            error="exit code 1" if fails else "",
            output_bytes=len(data),
            cpu_ms=dice.randrange(900),
            memory_bytes=30_000_000,
            failures="count" if fails else "reset",
            listing="yes" if fails and jobs[job_id][3] else "no",
        )
        return end, OutputChunk(run.key, 1, 0, "out", slot + 5000, data)

    async def store_runs():
        store = await SqliteStore.open(Path(path), synchronous="off")
        for until in range(begin, now + 1, DAY_US // 8):
            decided = await store.decide("node", list(decisions(until)), until)
            ends = [end_of(run) for answer in decided for run in answer.runs]
            await store.append_output([chunk for _, chunk in ends])
            await store.finish([end for end, _ in ends], until)
        await store.close()

    asyncio.run(store_runs())
    with sqlite3.connect(path) as db:
        db.execute("UPDATE runs SET claimed_us = slot_us")
    db.close()


def add_failed_work(path, count):
    """Add manual runs with arguments that have failed, as `everbell failed list` shows them."""
    with sqlite3.connect(path) as db:
        query = """
            INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause,
                due_us, claimed_us, started_us, finished_us, code, error, input)
            SELECT ?1, id, ?2, project_id, 1, 'failed', 'manual', ?1, ?1, ?1, ?1 + 9000, 1,
                'exit code 1', '{"args":["again"]}' FROM jobs WHERE name = ?3
        """
        for it in range(count):
            slot = time.time_ns() // 1000 - DAY_US - it * 60_000_000
            db.execute(query, (slot, f"{it:08x}", f"task-{it // 4 * 10 + 7}"))
        db.execute("""
            INSERT INTO failed_work SELECT slot_us, job_id, trigger_id, project_id, finished_us,
                slot_us, trigger_id, NULL FROM runs WHERE cause = 'manual'
        """)
    db.close()


def crontab_of(count):
    line = "{} {} * * * cd /tmp && echo part {} | gzip >> /tmp/wide-{}.log 2>&1\n"
    return "".join(line.format(it % 60, it % 24, it, it) for it in range(count))


def functions_of(count, decorator):
    text = '@{}("{} {} * * *", retry=2)\ndef work_{}(day=None):\n    return {}\n\n'
    return "".join(text.format(decorator, it % 60, it % 24, it, it) for it in range(count))


if __name__ == "__main__":
    fill(sys.argv[1])
