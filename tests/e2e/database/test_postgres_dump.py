"""PostgreSQL's own tools replace the tables under a running node.

The node has one job that is due every second. While its tables are missing, the node waits. It
continues if the restored dump has its latest state, but not if the dump is older.
"""

import re
import subprocess
import time
from collections import Counter
from contextlib import closing

import pytest

from everbell.domain.cluster.formats import FORMAT
from support.manual.pages import ROOT
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.processes.web_servers import rows
from support.servers.postgres_server import programs
from support.versions.next_release import NextRelease

TABLES_MISSING = "are missing or incomplete"
DUMP_IS_OLDER = "has an older dump"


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

    def start(self):
        """Start the node, create the job, and wait for its first run."""
        # The node sees an administrator's index at its start, but no dump will have that index.
        # After a restore, the node must wait only for Everbell's own tables and indexes.
        self.server.sql("CREATE INDEX of_an_administrator ON everbell.jobs (id)", self.database)
        self.node.start()
        self.server.sql("DROP INDEX CONCURRENTLY everbell.of_an_administrator", self.database)

        argv = ["sh", "-c", f"echo $EVERBELL_SLOT >> {self.slots_file}"]
        action = {"kind": "command", "argv": argv}
        # Without `at_most_once`, a run whose lease expires in the outage may rightly be repeated.
        fields = {"schedule": "* * * * * *", "delivery": "at_most_once"}
        self.node.make("/jobs", {"name": "tick", "action": action, **fields})
        until(self.slots, 20, "the first run")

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

    def repeated_slots(self):
        return [slot for slot, count in Counter(self.slots()).items() if count > 1]

    def wait_for_runs(self):
        count = len(self.slots())
        until(lambda: len(self.slots()) >= count + 3, 20, "three more runs")

    def assert_node_waits_without_writing(self):
        # `xmin` is the transaction that last wrote a row, so any heartbeat would change it.
        before = rows(self.url, "SELECT xmin::text FROM nodes")
        time.sleep(2)  # several checks of the tables, and a heartbeat
        assert rows(self.url, "SELECT xmin::text FROM nodes") == before
        assert self.node.process.poll() is None


@pytest.fixture
def unstarted_site(postgres_server, tmp_path):
    site = Site(postgres_server, tmp_path)
    with closing(site.node):
        yield site


@pytest.fixture
def site(unstarted_site):
    unstarted_site.start()
    return unstarted_site


def test_a_node_continues_after_psql_has_loaded_a_current_dump(site):
    site.dump_and_empty("plain")
    site.wait_for_log(TABLES_MISSING)

    site.tool("psql", "-v", "ON_ERROR_STOP=1", "-f", site.dump_file, site.url)

    site.wait_for_runs()
    assert site.repeated_slots() == []
    site.node.cli("verify")


def test_a_node_on_newer_tables_continues_only_after_the_whole_parallel_restore(unstarted_site):
    # A later release has extended the tables in a way that this version can still use.
    site = unstarted_site
    NextRelease(site.node.directory, site.url).migrate(oldest_format=FORMAT)
    site.start()
    site.dump_and_empty("custom")
    site.wait_for_log(TABLES_MISSING)

    # The tables and their rows are back, but not yet their indexes and constraints.
    site.restore("-j2", "--section=pre-data", "--section=data")
    site.assert_node_waits_without_writing()

    # With those, the node continues.
    site.restore("-j2", "--section=post-data")
    site.wait_for_runs()
    assert site.repeated_slots() == []
    site.node.cli("verify")


def test_a_node_waits_at_an_older_dump_until_the_steps_of_a_restore(site):
    # The node writes a heartbeat after the dump, which makes the dump out of date.
    site.tool("pg_dump", "-Fc", "-f", site.dump_file, site.url)
    [(dumped_us,)] = rows(site.url, "SELECT heartbeat_us FROM nodes")
    later_heartbeats = f"SELECT FROM nodes WHERE heartbeat_us > {dumped_us}"
    until(lambda: len(rows(site.url, later_heartbeats)), 20, "a later heartbeat")

    # The tables disappear, while the node's connections stay open.
    # Unlike DROP, a rename can't lose a deadlock against the node.
    site.server.sql("ALTER SCHEMA everbell RENAME TO gone", site.database)
    site.wait_for_log(TABLES_MISSING)

    # The node recognizes the older dump, and repeats no slot.
    site.restore()
    site.wait_for_log(DUMP_IS_OLDER)
    site.assert_node_waits_without_writing()
    assert site.repeated_slots() == []

    # After the steps of a restore, the job runs again.
    site.node.stop()
    site.node.cli("restore", "--after-pg-restore", "--activate", "--yes")
    site.node.start()
    site.wait_for_runs()


def test_a_restore_that_cleans_works_after_the_step_in_djangos_reference(site):
    # The reference advises a statement to run first, and an option to add.
    reference = (ROOT / "docs/how-to/django.md").read_text()
    advice = re.search(r"`pg_restore --clean`.*? run `(.*?)`, and add `(.*?)`", reference)
    statement, option = advice.groups()
    assert statement == "DROP SCHEMA everbell CASCADE"
    assert option == "--if-exists"

    # Without the statement, the restore fails.
    site.node.stop()
    site.tool("pg_dump", "-Fc", "-f", site.dump_file, site.url)
    with pytest.raises(subprocess.CalledProcessError):
        site.restore("--clean", "--if-exists", "--single-transaction")

    # After the statement, the restore succeeds.
    site.server.sql(statement, site.database)
    site.restore("--clean", option, "--single-transaction")

    # The job runs again on the restored tables.
    site.node.cli("restore", "--after-pg-restore", "--activate", "--yes")
    site.node.start()
    site.wait_for_runs()


def test_a_node_exits_at_the_tables_of_another_installation(site):
    site.dump_and_empty("custom")
    site.wait_for_log(TABLES_MISSING)

    site.node.cli("init", "--new")

    assert site.node.process.wait(60) == 1
    assert "another installation" in site.node.log()
    assert rows(site.url, "SELECT id FROM nodes") == []
