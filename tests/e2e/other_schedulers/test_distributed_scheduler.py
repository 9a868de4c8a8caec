"""The Distributed Scheduler's page, followed with real processes, PostgreSQL and Redis.

A process is a node that is started with that scheduler's flags. Each attempt of a job appends a
line to a log outside the database. A run's id is `JOB-SLOT`, with the planned time in microseconds.
"""

import json
import os
import stat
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

GUIDE = Path(__file__).parents[3] / "docs/reference/other-schedulers.md"
QUICK = """
[node]
heartbeat = 0.3
lease = 6.0

[execution]
shutdown_grace = 3.0
"""
JOBS = 12
FREQUENCY_S = 2
SECOND_US = 1_000_000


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
        """Create a credential at the process itself, as the page describes."""
        env = {
            **os.environ,
            "EVERBELL_SERVER": f"http://127.0.0.1:{self.port}",
            "EVERBELL_SERVER_PORT": str(self.port),
        }
        done = program.run(["create", "credential", "--exec", "--json"], self.directory, env)
        done.check_returncode()
        made = json.loads(done.stdout)["data"]
        self.headers = {"x-api-key": made["api_key"], "x-secret-key": made["api_secret"]}

    def create_jobs(self, body: object) -> None:
        """Post a job or a list of jobs, and check that the status is 201 Created."""
        status, response = self.call("POST", "/jobs", body)
        assert status == 201, response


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


def script(log: Path) -> str:
    """Return the text of a job: JavaScript, as the original takes it.

    It lasts long enough that a busy machine does not make equal jobs look unlike.
    """
    return (
        f"require('fs').appendFileSync({json.dumps(str(log))},"
        " process.env.EVERBELL_RUN_ID + ' ' + process.env.EVERBELL_ATTEMPT + '\\n');"
        " setTimeout(() => {}, 250)"
    )


def repeating_job(name: str, log: Path) -> dict[str, object]:
    return {
        "name": name,
        "description": "as documented",
        "frequency": FREQUENCY_S,
        "startdate": "21-10-2026  9:5:0",
        "script": script(log),
        "repeat": True,
    }


def logged_attempts(log: Path) -> list[tuple[str, str]]:
    """Return the run's id and the attempt's number of each line that the scripts wrote."""
    lines = log.read_text().split("\n") if log.exists() else []
    return [(run, attempt) for run, attempt in (line.split() for line in lines if line)]


def slot_us_of(run_id: str) -> int:
    return int(run_id.split("-")[1])


def succeeded_since(process: Process, since: float) -> list[dict[str, str]]:
    """Return the runs that succeeded and were planned after a time."""
    runs = process.runs("&state=succeeded")
    return [run for run in runs if slot_us_of(run["id"]) > since * SECOND_US]


def jobs_run_since(process: Process, since: float) -> set[str]:
    return {run["job_id"] for run in succeeded_since(process, since)}


def listed_in_redis(redis: Redis) -> list[dict[str, str]]:
    """Return the live processes in PROCESS_STORE."""
    entries = [redis.hgetall(f"ds:processes:{name}") for name in redis.smembers("ds:processes")]
    return [entry for entry in entries if entry]


def assert_redis_describes(processes: list[Process], redis: Redis) -> None:
    entries = {int(entry["port"]): entry for entry in listed_in_redis(redis)}
    assert set(entries) == {one.port for one in processes}
    for one in processes:
        entry = entries[one.port]
        assert one.process is not None
        assert int(entry["pid"]) == one.process.pid
        assert int(entry["rss"]) > 0


def wait_until_each_process_has_a_share(process: Process) -> None:
    """Wait until each of three processes has run at least two of the twelve jobs within 10 s.

    Jobs are assigned by their measured duration, which other tests distort. So only the benchmark
    measures how even the shares are. Shards move every ten seconds at most.
    """
    jobs_by_node: dict[str, set[int]] = {}

    def each_has_a_share() -> bool:
        jobs_by_node.clear()
        for run in succeeded_since(process, time.time() - 10):
            jobs_by_node.setdefault(run["node"], set()).add(int(run["job_id"]))
        shares = [len(jobs) for jobs in jobs_by_node.values()]
        return len(shares) == 3 and min(shares) >= 2

    try:
        until(each_has_a_share, 60, "each process has a share")
    except AssertionError as error:
        error.add_note(f"jobs of the last 10 s: {jobs_by_node}")
        raise


def assert_only_interrupted_runs_were_repeated(attempts: list[tuple[str, str]]) -> None:
    """The killed process may have had one unreported run of each job, which gets attempt 2."""
    assert len(attempts) == len(set(attempts)), "an attempt ran twice"
    attempts_per_run = Counter(run_id for run_id, _ in attempts)
    repeated_runs = [run_id for run_id, count in attempts_per_run.items() if count > 1]
    assert len(repeated_runs) <= JOBS


def runs_not_started(started: set[str], *, before: float) -> set[str]:
    """Return the ids that are missing between each job's first run and a time."""
    planned = set()
    for job in {run_id.split("-")[0] for run_id in started}:
        first_us = min(slot_us_of(run_id) for run_id in started if run_id.startswith(f"{job}-"))
        slots = range(first_us, int(before * SECOND_US), FREQUENCY_S * SECOND_US)
        planned |= {f"{job}-{slot_us}" for slot_us in slots}
    return planned - started


@pytest.mark.deep
def test_jobs_spread_over_processes_and_continue_when_one_is_killed(
    processes, tmp_path, redis_server
):
    first, second, third = processes
    log = tmp_path / "outside.log"
    first.start()
    first.login()
    for process in (second, third):
        process.headers = first.headers
        process.start()

    # Jobs that are created at one process spread over all three.
    for number in range(JOBS):
        first.create_jobs(repeating_job(f"job {number}", log))
    until(lambda: len(logged_attempts(log)) >= JOBS, 30, "every job runs")
    wait_until_each_process_has_a_share(first)

    # Redis lists each process with its port, process id and memory.
    redis = Redis(port=redis_server.port, decode_responses=True)
    assert_redis_describes(processes, redis)

    # When one process is killed, the others take over its jobs, and Redis drops its entry.
    third.kill()
    killed_at = time.time()
    until(lambda: len(jobs_run_since(first, killed_at + 1)) >= JOBS, 30, "every job continues")
    until(lambda: len(listed_in_redis(redis)) == 2, 10, "the dead process is no longer listed")
    redis.close()

    # The others stop cleanly. Slots of the last three seconds may not have started yet.
    settled_at = time.time() - 3
    skipped = {run["id"] for run in first.runs("&state=skipped")}
    assert first.stop() == 0
    assert second.stop() == 0

    # No attempt ran twice. Each slot before the kill ran, or was skipped because its job was busy.
    attempts = logged_attempts(log)
    assert_only_interrupted_runs_were_repeated(attempts)
    started = {run_id for run_id, _ in attempts}
    not_started = runs_not_started(started, before=min(settled_at, killed_at))
    assert not_started - skipped == set()


def test_a_job_without_repeat_runs_once(processes, tmp_path):
    process = processes[0]
    process.start()
    process.login()
    log = tmp_path / "outside.log"

    process.create_jobs({"name": "once", "frequency": 1, "script": script(log), "repeat": False})
    until(lambda: logged_attempts(log), 20, "it runs")
    time.sleep(2.5)  # in which a repeating job would run twice more

    assert len(logged_attempts(log)) == 1
    assert process.stop() == 0


def test_commands_need_the_files_that_the_first_start_writes(processes):
    process = processes[0]
    config = process.directory / "everbell.toml"
    config.unlink()

    # The start writes a private configuration, with which a command finds the node.
    process.start()
    status = program.run(["status"], process.directory, os.environ)
    assert "1 of 1 up" in status.stdout
    assert stat.S_IMODE(config.stat().st_mode) == 0o600

    # If the configuration lacks the database, the error names its URL without the password.
    config.write_text(QUICK)
    error = program.run(["job", "list"], process.directory, os.environ).stderr
    assert "set database.url" in error
    assert "postgresql://postgres" in error
    assert "any word" not in error
    assert "restore" not in error

    # In another directory, a start with the same flags advises to copy the node's secrets.
    elsewhere = process.directory / "other"
    elsewhere.mkdir()
    plain_start = program.run(["start", *process.flags], elsewhere, os.environ)
    start_with_init = program.run(["start", "--init", *process.flags], elsewhere, os.environ)
    assert "copy" in plain_start.stderr
    assert "copy" in start_with_init.stderr


def result_of_the_guides_query(server: PostgresServer) -> object:
    """Run the query that exports jobs, on a table with one job that has no description."""
    query = GUIDE.read_text().partition("```sql")[2].partition("```")[0]
    table = (
        "WITH job (name, description, frequency, script, repeat) AS"
        " (VALUES ('old  ', NULL, 60, '6 * 7', true))"
    )
    url = f"postgresql://postgres@127.0.0.1:{server.port}/postgres"
    return json.loads(subprocess.check_output(["psql", "-At", url, "-c", table + query]))


def test_the_jobs_that_the_guides_query_exports_are_accepted(processes, postgres_server):
    process = processes[0]
    (process.directory / "everbell.toml").unlink()
    process.start()
    process.login()
    exported_jobs = result_of_the_guides_query(postgres_server)

    status, response = process.call("POST", "/jobs", exported_jobs)

    assert status == 201, response
