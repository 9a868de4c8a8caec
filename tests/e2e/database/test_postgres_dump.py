"""PostgreSQL's own tools replace the tables under a running node."""

import re
import subprocess
import time
from contextlib import closing

import pytest

from everbell.domain.cluster.formats import FORMAT
from support.manual.pages import ROOT
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.processes.web_servers import rows
from support.servers.postgres_server import programs
from support.versions.next_release import NextRelease

MISSING = "are missing or incomplete"
OLDER = "has an older dump"


class Site:
    """A node whose job writes each of its slots into a file."""

    def __init__(self, server, directory):
        self.server = server
        self.database = server.migrated_database()
        self.url = server.url(self.database)
        self.dump_file = directory / "dump"
        self.slots_file = directory / "slots"
        self.slots_file.touch()
        self.node = NodeProcess(
            directory / "node", f'{STEADY_NODE}[database]\nurl = "{self.url}"\n'
        )

    def tool(self, name, *words):
        subprocess.run([programs() / name, *words], check=True, capture_output=True)

    def dump_and_empty(self, dump_format):
        """Take the database away from the node, dump it, and put an empty one in its place."""
        old = f"{self.database}_old"
        self.server.sql(f"ALTER DATABASE {self.database} ALLOW_CONNECTIONS false")
        sessions = f"pg_stat_activity WHERE datname = '{self.database}'"
        self.server.sql(f"SELECT pg_terminate_backend(pid) FROM {sessions}")
        self.server.sql(f"ALTER DATABASE {self.database} RENAME TO {old}")
        self.server.sql(f"ALTER DATABASE {old} ALLOW_CONNECTIONS true")
        self.tool("pg_dump", "-F", dump_format, "-f", self.dump_file, self.server.url(old))
        self.server.sql(f"CREATE DATABASE {self.database}")

    def restore(self, *options):
        self.tool("pg_restore", "--exit-on-error", *options, "-d", self.url, self.dump_file)

    def wait_for_log(self, text):
        until(lambda: text in self.node.log(), 40, text)

    def slots(self):
        return self.slots_file.read_text().split()

    def wait_for_runs(self):
        count = len(self.slots())
        until(lambda: len(self.slots()) >= count + 3, 20, "three more runs")

    def assert_writes_nothing(self):
        before = rows(self.url, "SELECT xmin::text FROM nodes")
        time.sleep(2)  # several checks of the tables, and a heartbeat
        assert rows(self.url, "SELECT xmin::text FROM nodes") == before
        assert self.node.process.poll() is None


@pytest.fixture
def site(postgres_server, tmp_path, request):
    site = Site(postgres_server, tmp_path)
    with closing(site.node):
        if getattr(request, "param", "") == "newer tables":
            NextRelease(site.node.directory, site.url).migrate(oldest_format=FORMAT)
        site.server.sql("CREATE INDEX of_an_administrator ON everbell.jobs (id)", site.database)
        site.node.start()
        site.server.sql("DROP INDEX CONCURRENTLY everbell.of_an_administrator", site.database)
        argv = ["sh", "-c", f"echo $EVERBELL_SLOT >> {site.slots_file}"]
        action = {"kind": "command", "argv": argv}
        # Otherwise, a run whose lease expires during the outage may rightly be repeated.
        fields = {"schedule": "* * * * * *", "delivery": "at_most_once"}
        site.node.make("/jobs", {"name": "tick", "action": action, **fields})
        until(site.slots, 20, "the first run")
        yield site


def with_psql(site):
    site.tool("psql", "-v", "ON_ERROR_STOP=1", "-f", site.dump_file, site.url)


def in_parallel_with_a_pause(site):
    site.restore("-j2", "--section=pre-data", "--section=data")
    site.assert_writes_nothing()
    site.restore("-j2", "--section=post-data")


@pytest.mark.parametrize(
    ("site", "dump_format", "load"),
    [("own tables", "plain", with_psql), ("newer tables", "custom", in_parallel_with_a_pause)],
    indirect=["site"],
)
def test_a_node_continues_after_a_current_dump(site, dump_format, load):
    site.dump_and_empty(dump_format)
    site.wait_for_log(MISSING)

    load(site)

    site.wait_for_runs()
    assert len(set(site.slots())) == len(site.slots())
    site.node.cli("verify")


def test_a_node_waits_at_an_older_dump_until_the_steps_of_a_restore(site):
    site.tool("pg_dump", "-Fc", "-f", site.dump_file, site.url)
    [(dumped_us,)] = rows(site.url, "SELECT heartbeat_us FROM nodes")
    is_newer = f"SELECT FROM nodes WHERE heartbeat_us > {dumped_us}"
    until(lambda: len(rows(site.url, is_newer)), 20, "a later heartbeat")
    # Unlike DROP, this can't lose a deadlock against the node. Its connections stay open.
    site.server.sql("ALTER SCHEMA everbell RENAME TO gone", site.database)
    site.wait_for_log(MISSING)

    site.restore()

    site.wait_for_log(OLDER)
    site.assert_writes_nothing()
    assert len(set(site.slots())) == len(site.slots())

    site.node.stop()
    site.node.cli("restore", "--after-pg-restore", "--yes")
    site.node.start()
    site.wait_for_runs()


def test_a_restore_that_cleans_works_after_the_step_in_djangos_reference(site):
    reference = (ROOT / "docs/reference/django.md").read_text()
    step = re.search(r"`pg_restore --clean`.*? run `(.*?)`, and add `(.*?)`", reference)
    site.node.stop()
    site.tool("pg_dump", "-Fc", "-f", site.dump_file, site.url)
    with pytest.raises(subprocess.CalledProcessError):
        site.restore("--clean", "--if-exists", "--single-transaction")

    site.server.sql(step[1], site.database)
    site.restore("--clean", step[2], "--single-transaction")

    site.node.cli("restore", "--after-pg-restore", "--yes")
    site.node.start()
    site.wait_for_runs()


def test_a_node_exits_at_the_tables_of_another_installation(site):
    site.dump_and_empty("custom")
    site.wait_for_log(MISSING)

    site.node.cli("init", "--new")

    assert site.node.process.wait(60) == 1
    assert "another installation" in site.node.log()
    assert rows(site.url, "SELECT id FROM nodes") == []
