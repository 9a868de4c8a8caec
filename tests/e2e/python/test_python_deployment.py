"""The example application is redeployed and rolled back on PostgreSQL, while users keep it busy.

`examples/newsletter.py` has a fixed job `statistics`, a digest for each user, and reminders. Here,
the fixed job and the digests are due every second. The second version renames `statistics` to
`invoices`. Each run writes one mail to its server's `outbox.txt`, beginning with the run's id.
"""

import json
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

from support.effort import EFFORT
from support.processes.nodes import until
from support.processes.web_servers import WebServer, rows

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

EXAMPLES = Path(__file__).parents[3] / "examples"
WORKERS, USERS, ROUNDS = (2, 20, 5) if EFFORT > 1 else (1, 3, 1)
SERVER = f"gunicorn --workers {WORKERS} --bind 127.0.0.1:{{port}} newsletter:web"
FIRST_VERSION = (
    (EXAMPLES / "newsletter.py")
    .read_text()
    .replace('"0 6 * * *"', '"* * * * * *"')
    # Without a queue or retries, each slot has to run, and at once.
    .replace('overlap="queue"', "")
    .replace("retry=3", 'overlap="allow", misfire="all"')
)
SECOND_VERSION = FIRST_VERSION.replace("def statistics", "def invoices")
SECOND_US = 1_000_000


class Run(NamedTuple):
    job: str
    slot_us: int
    state: str
    attempt: int


class Site:
    """Web servers on one database, among which requests alternate as behind a load balancer."""

    def __init__(self, directory, url, cleanup):
        self.directory = directory
        self.url = url
        self.reminders = []
        """The ids of the runs that users have requested."""
        self._cleanup = cleanup
        self._servers = []
        self._balancer = threading.Lock()

    def deploy(self, name, code):
        """Start another server, at which each user subscribes to a digest."""
        home = self.directory / name
        home.mkdir()
        (home / "newsletter.py").write_text(code)
        server = WebServer(SERVER, home, self.url, EVERBELL_NODE_HEARTBEAT="0.5")
        self._cleanup.enter_context(server)
        for user in range(USERS):
            server.request(f"/users/{user}/digest?when=*+*+*+*+*+*", "PUT")
        self._servers.append(server)

    def stop_oldest_server(self):
        with self._balancer:
            oldest = self._servers.pop(0)
        oldest.stop()

    def request_reminder(self):
        with self._balancer:
            server = self._servers[len(self.reminders) % len(self._servers)]
            response = server.request("/users/1/reminders?when=in+1s&text=Renew")
        self.reminders.append(json.loads(response)["run"])

    def enabled_fixed_jobs(self):
        query = "SELECT name FROM jobs JOIN definitions ON job_id = id WHERE enabled"
        return {name for (name,) in rows(self.url, query)} & {"statistics", "invoices"}

    def runs(self):
        """Return all runs, ordered by job and slot."""
        query = "SELECT name, slot_us, state, attempt FROM ledger JOIN definitions USING (job_id)"
        return sorted(Run(*row) for row in rows(self.url, query))

    def successes_per_job(self):
        return Counter(run.job for run in self.runs() if run.state == "succeeded")

    def mails_per_run(self):
        outboxes = [path.read_text() for path in self.directory.glob("*/outbox.txt")]
        return Counter(line.split()[0] for outbox in outboxes for line in outbox.splitlines())


@pytest.fixture
def site(postgres_server, tmp_path):
    with ExitStack() as cleanup:
        yield Site(tmp_path, postgres_server.url(postgres_server.migrated_database()), cleanup)


@contextmanager
def users_request_reminders(site):
    """Keep requesting reminders in a thread during the block. Raise if a request has failed."""
    is_over = threading.Event()

    def keep_requesting():
        while not is_over.wait(0.5 / ROUNDS):
            site.request_reminder()

    with ThreadPoolExecutor(1) as pool:
        requests = pool.submit(keep_requesting)
        try:
            yield
        finally:
            is_over.set()
        requests.result()


def assert_running_fixed_jobs(site, jobs):
    """Check that each of these jobs succeeds ROUNDS more times, and that no other is enabled."""
    before = site.successes_per_job()

    def each_has_succeeded():
        new_successes = site.successes_per_job() - before
        return all(new_successes[job] >= ROUNDS for job in jobs)

    until(each_has_succeeded, 30, f"runs of {jobs}")
    assert site.enabled_fixed_jobs() == jobs


def stop_oldest_server_and_keep(site, job):
    site.stop_oldest_server()
    until(lambda: site.enabled_fixed_jobs() == {job}, 30, "the other job is retired")
    assert_running_fixed_jobs(site, {job})


def count_pauses(runs, job):
    """Return how often more than a second lies between two successes of a job."""
    slots = [run.slot_us for run in runs if run.job == job and run.state == "succeeded"]
    return sum(later - earlier > SECOND_US for earlier, later in pairwise(slots))


def test_the_example_passes_its_own_test(tmp_path):
    script = "import pathlib, test_newsletter; test_newsletter.test_a_week(pathlib.Path())"
    for name in ("newsletter.py", "test_newsletter.py"):
        (tmp_path / name).write_text((EXAMPLES / name).read_text())

    subprocess.run([sys.executable, "-c", script], cwd=tmp_path, check=True)

    assert "your digest" in (tmp_path / "outbox.txt").read_text()


def test_no_run_fails_is_lost_or_is_doubled(site):
    site.deploy("first", FIRST_VERSION)
    with users_request_reminders(site):
        # The second version starts. The jobs of both run, until the first version stops.
        site.deploy("second", SECOND_VERSION)
        assert_running_fixed_jobs(site, {"statistics", "invoices"})
        stop_oldest_server_and_keep(site, "invoices")

        # The rollback works the same way.
        site.deploy("back", FIRST_VERSION)
        assert_running_fixed_jobs(site, {"statistics", "invoices"})
        stop_oldest_server_and_keep(site, "statistics")

    # No reminder is lost.
    until(lambda: set(site.reminders) <= set(site.mails_per_run()), 30, "each reminder is sent")
    site.stop_oldest_server()

    # Each run that succeeded has sent exactly one mail.
    mails_per_run = site.mails_per_run()
    assert set(mails_per_run.values()) == {1}
    assert len(mails_per_run) == site.successes_per_job().total()

    # No run failed or needed a second attempt. A run is skipped after its job's last node has
    # stopped, and can still be queued at the very end.
    runs = site.runs()
    assert {run.state for run in runs} <= {"succeeded", "skipped", "queued"}
    assert {run.attempt for run in runs} == {1}

    # Only `statistics` may pause, and only once: while no node declares it.
    assert count_pauses(runs, "statistics") <= 1
    for job in {run.job for run in runs} - {"statistics", "reminder"}:
        assert count_pauses(runs, job) == 0, job
