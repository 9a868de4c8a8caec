"""The Distributed Scheduler's page, followed with real processes, PostgreSQL and Redis."""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from redis import Redis

from support.processes import program
from support.processes.nodes import NodeProcess, until
from support.servers.postgres_server import PostgresServer
from support.servers.redis_server import RedisServer

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]
QUICK = """
[node]
heartbeat = 0.3
lease = 6.0

[execution]
shutdown_grace = 3.0
"""
JOBS = 12
FREQUENCY_S = 2


class Process(NodeProcess):
    """A process that is started with the documented flags, beside others in a directory."""

    def __init__(self, directory: Path, flags: list[str]) -> None:
        self._place(directory)
        self.flags = flags

    def start(self, limit: str = "") -> None:
        """Start it with ``--PORT`` and the flags, and wait until it is ready."""
        words = ["start", "--init", "--PORT", str(self.port), *self.flags]
        with (self.directory / f"{self.port}.log").open("ab") as log:
            self.process = program.start(words, self.directory, os.environ, log)
        until(self.ready, 30, f"the process is ready; its log: {self.log()[-2000:]}")

    def log(self) -> str:
        """Return what it wrote."""
        path = self.directory / f"{self.port}.log"
        return path.read_text() if path.exists() else ""

    def login(self) -> None:
        """Make a credential at the process itself, as its page tells."""
        env = {
            **os.environ,
            "EVERBELL_SERVER": f"http://127.0.0.1:{self.port}",
            "EVERBELL_SERVER_PORT": str(self.port),
        }
        done = program.run(["create", "credential", "--json"], self.directory, env)
        done.check_returncode()
        made = json.loads(done.stdout)["data"]
        self.headers = {"x-api-key": made["api_key"], "x-secret-key": made["api_secret"]}


@pytest.fixture
def processes(
    tmp_path: Path, postgres_server: PostgresServer, redis_server: RedisServer
) -> Iterator[list[Process]]:
    """Give three processes, not started, on one database and one Redis."""
    (tmp_path / "everbell.toml").write_text(QUICK)
    flags = [
        "--PGHOST=127.0.0.1", f"--PGPORT={postgres_server.port}", "--PGUSER", "postgres",
        "--PGPASSWORD=any word: @/?", f"--PGDATABASE={postgres_server.new_database()}",
        f"--REDISPORT={redis_server.port}", "--REDISHOST=127.0.0.1",
        "--CHANNEL=ds:channel", "--PROCESS_STORE=ds:processes", "--JOB_STORE=ds:jobs",
        "--JOB_PROCESSED=ds:processed",
    ]  # fmt: skip
    made = [Process(tmp_path, flags) for _ in range(3)]
    yield made
    for one in made:
        one.close()


def written(log: Path) -> list[tuple[str, str]]:
    """Return run and attempt of each line that the scripts wrote."""
    lines = log.read_text().split("\n") if log.exists() else []
    return [(run, attempt) for run, attempt in (line.split() for line in lines if line)]


def script(log: Path) -> str:
    """Return the text of a job: JavaScript, as the original takes it.

    It lasts long enough that a busy machine does not make equal jobs look unlike.
    """
    return (
        f"require('fs').appendFileSync({json.dumps(str(log))},"
        " process.env.EVERBELL_RUN_ID + ' ' + process.env.EVERBELL_ATTEMPT + '\\n');"
        " setTimeout(() => {}, 250)"
    )


def test_jobs_spread_over_processes_and_continue_when_one_is_killed(
    processes: list[Process], tmp_path: Path, redis_server: RedisServer
) -> None:
    first, second, third = processes
    first.start()
    first.login()
    for one in (second, third):
        one.headers = first.headers
        one.start()
    log = tmp_path / "outside.log"
    for number in range(JOBS):
        job = {
            "name": f"job {number}",
            "description": "as documented",
            "frequency": FREQUENCY_S,
            "startdate": "21-10-2026  9:5:0",
            "script": script(log),
            "repeat": True,
        }
        assert first.call("POST", "/jobs", job)[0] == 201
    until(lambda: len(written(log)) >= JOBS, 30, "every job runs")
    # What jobs weigh is known after some runs; shards move every ten seconds at most.
    until_even(first, 60)

    redis = Redis(port=redis_server.port, decode_responses=True)
    listed = {int(one["port"]): one for one in registered(redis)}
    assert set(listed) == {one.port for one in processes}
    for one in processes:
        assert one.process is not None
        assert int(listed[one.port]["pid"]) == one.process.pid
        assert int(listed[one.port]["rss"]) > 0

    third.kill()
    killed = time.time()
    until(lambda: running_since(first, killed + 1) >= JOBS, 30, "every job continues elsewhere")
    until(lambda: len(registered(redis)) == 2, 10, "the dead process is listed no more")
    redis.close()
    at_end = time.time() - 3
    busy = {run["id"] for run in first.runs("&state=skipped")}  # the job was still running
    assert first.stop() == 0
    assert second.stop() == 0
    lines = written(log)
    assert len(lines) == len(set(lines)), "an attempt ran twice"
    again = Counter(run for run, _ in lines)
    # Runs that the killed process had not reported yet may run again, as attempt 2.
    assert sum(count > 1 for count in again.values()) <= JOBS
    slots_of: dict[str, set[int]] = {}
    for run in again:
        job, at = run.split("-")[:2]
        slots_of.setdefault(job, set()).add(int(at))
    step = FREQUENCY_S * 1_000_000
    for job, slots in slots_of.items():
        wanted = range(min(slots), int(min(at_end, killed) * 1_000_000), step)
        assert [at for at in wanted if at not in slots and f"{job}-{at}" not in busy] == [], job


def registered(redis: Redis) -> list[dict[str, str]]:
    """Return the live processes in PROCESS_STORE."""
    entries = [redis.hgetall(f"ds:processes:{name}") for name in redis.smembers("ds:processes")]
    return [one for one in entries if one]


def until_even(process: Process, seconds: float) -> None:
    """Wait until each of three processes has a share of the jobs.

    Twelve jobs are assigned by their measured duration. Beside other tests that is no more
    than about the same for each: how even shares are is a figure of the bench.
    """
    jobs_of: dict[str, set[int]] = {}

    def is_even() -> bool:
        jobs_of.clear()
        for run in ended(process, time.time() - 10):
            jobs_of.setdefault(run["node"], set()).add(int(run["job_id"]))
        return len(jobs_of) == 3 and min(map(len, jobs_of.values())) >= JOBS // 6

    try:
        until(is_even, seconds, "each process has a share")
    except AssertionError as error:
        error.add_note(f"jobs of the last 10 s: {jobs_of}")
        raise


def ended(process: Process, since: float) -> list[dict[str, str]]:
    """Return the runs that succeeded and were planned after a time."""
    found = process.runs("&state=succeeded")
    return [run for run in found if int(run["id"].split("-")[1]) > since * 1_000_000]


def running_since(process: Process, since: float) -> int:
    """Return how many jobs have succeeded in a slot after a time."""
    return len({run["job_id"] for run in ended(process, since)})


def test_a_job_without_repeat_runs_once(processes: list[Process], tmp_path: Path) -> None:
    process = processes[0]
    process.start()
    process.login()
    log = tmp_path / "outside.log"
    fields = {"name": "once", "frequency": 1, "script": script(log), "repeat": False}
    assert process.call("POST", "/jobs", fields)[0] == 201
    until(lambda: written(log), 20, "it runs")
    time.sleep(2.5)
    assert len(written(log)) == 1
    assert process.stop() == 0


def test_commands_find_the_node_after_the_start_line(processes: list[Process]) -> None:
    first = processes[0]
    config = first.directory / "everbell.toml"
    config.unlink()
    first.start()
    assert "1 of 1 up" in program.run(["status"], first.directory, os.environ).stdout
    assert config.stat().st_mode & 0o777 == 0o600
    stored = config.read_text()

    config.write_text(QUICK)
    refused = program.run(["job", "list"], first.directory, os.environ).stderr
    assert "set database.url" in refused
    assert "postgresql://postgres" in refused
    assert "any word" not in refused
    assert "restore" not in refused

    other = first.directory / "other"
    other.mkdir()
    for words in (["start"], ["start", "--init"]):
        assert "copy" in program.run([*words, *first.flags], other, os.environ).stderr

    config.write_text(stored)
    first.login()
    assert first.call("POST", "/jobs", _copied_jobs(first.flags))[0] == 201


def _copied_jobs(flags: list[str]) -> object:
    """Return the result of the guide's query, for a job without a description."""
    guide = (Path(__file__).parents[3] / "docs/reference/other-schedulers.md").read_text()
    query = guide.partition("```sql")[2].partition("```")[0]
    table = (
        "WITH job (name, description, frequency, script, repeat) AS"
        " (VALUES ('old  ', NULL, 60, '6 * 7', true))"
    )
    port = next(one for one in flags if one.startswith("--PGPORT")).partition("=")[2]
    words = ["psql", "-At", f"postgresql://postgres@127.0.0.1:{port}/postgres", "-c", table + query]
    return json.loads(subprocess.check_output(words))
