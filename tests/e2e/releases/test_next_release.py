"""This version on data that the next release has written, as after a rollback.

`NextRelease` imitates that release with plain SQL: it adds tables, columns and stored fields.
A *format* is a number that grows with each release, and `FORMAT` is that of this version. The
database records the oldest format that may use it. Each test runs on all three databases.
"""

import contextlib
import json
import os
import tomllib
from datetime import datetime, timedelta

import pytest

from everbell.cli.messages import EXIT_CONFLICT
from everbell.domain.cluster.formats import FORMAT, release_of
from support.callers.cli import everbell
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.versions.next_release import NextRelease

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.parametrize("database", ["sqlite", "postgres", "rqlite"]),
]

JOBS = """
owner = "team"
[[jobs]]
name = "newer"
schedule = "0 3 * * *"
action = { kind = "command", argv = ["true"] }
[[jobs]]
name = "plain"
action = { kind = "command", argv = ["echo"] }
"""


@pytest.fixture
def node(url, tmp_path):
    """A node that isn't started yet, with the jobs `newer` and `plain` from jobs.toml."""
    config = STEADY_NODE + (f'[database]\nurl = "{url}"\n' if url else "")
    with contextlib.closing(NodeProcess(tmp_path / "node", config)) as created:
        (created.directory / "jobs.toml").write_text(JOBS)
        succeed(created, "apply", "-f", "jobs.toml", "--yes")
        yield created


def command(node, *words):
    return everbell(node.directory, os.environ, *words)


def succeed(node, *words):
    """Run a command that must exit with 0, and return its output."""
    done = command(node, *words)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def back_up_and_stop(node, database):
    """Stop the node, and use those maintenance commands that exist for its database."""
    if database != "postgres":
        succeed(node, "backup", "copy.db")
    assert node.stop() == 0
    if database == "sqlite":
        succeed(node, "restore", "copy.db", "--yes")
        succeed(node, "compact")


def test_newer_tables_are_used_as_they_are(node, database, url, tmp_path):
    # The next release extends the tables, and raises the oldest allowed format to this version's.
    next_release = NextRelease(node.directory, url)
    assert next_release.oldest_format() == FORMAT - 1
    newer_schema = next_release.migrate(oldest_format=FORMAT)

    # A node of this version starts, and runs, edits, creates and deletes jobs.
    node.start()
    succeed(node, "job", "run", "plain", "--wait")
    succeed(node, "job", "edit", "plain", "--timeout", "5m")
    succeed(node, "job", "create", "brief", "--every", "1s", "--", "true")
    until(lambda: node.runs("&job=brief&state=succeeded"), 20, "a scheduled run has succeeded")
    succeed(node, "job", "delete", "brief", "--yes")

    # `doctor` accepts the schema, reads the jobs, and recognizes the database as Everbell's.
    findings = str(json.loads(command(node, "doctor", "--json").stdout))
    assert "from a later release that allows this one" in findings
    assert "none is failing" in findings
    assert "another program" not in findings

    # Maintenance works too, but moving the data is left to the release that knows all tables.
    back_up_and_stop(node, database)
    moved = command(node, "migrate", "--to", f"sqlite:///{tmp_path}/other.db")
    assert "newer Everbell" in moved.stderr

    # None of this has undone what the next release wrote.
    assert next_release.schema() == newer_schema
    assert next_release.oldest_format() == FORMAT
    assert next_release.has_its_data()


def test_tables_that_need_a_later_release_are_refused(node, database, url):
    next_release = NextRelease(node.directory, url)
    needed_release = release_of(FORMAT + 1)

    # The refusal names the oldest release that the tables allow.
    next_release.migrate(oldest_format=FORMAT + 1)
    assert f"use Everbell {needed_release} or later" in command(node, "start").stderr
    assert needed_release in command(node, "doctor").stdout

    # Newer tables that don't say which releases they allow are refused too.
    next_release.execute("DELETE FROM meta WHERE key = 'oldest_format'")
    assert "use the newer Everbell" in command(node, "job", "list").stderr


def postponed_runs(node):
    """Return the queued runs that a node has put off, unlike those that it hasn't claimed yet."""

    def delay(run):
        return datetime.fromisoformat(run["due_at"]) - datetime.fromisoformat(run["slot"])

    return [run for run in node.runs("&state=queued") if delay(run) >= timedelta(minutes=1)]


def test_what_this_version_cannot_read_stays_whole_and_visible(node, database, url):
    # An unknown field makes the job `newer`, the alert `pager` and two of three runs unreadable.
    next_release = NextRelease(node.directory, url)
    succeed(node, "alert", "create", "pager", "--to", "http://127.0.0.1:9/hook")
    for argument in ("from the next release", "readable", "also from the next release"):
        succeed(node, "job", "run", "plain", "--arg", argument)
    next_release.add_field_to_job("newer")
    next_release.add_field_to_job("pager")
    next_release.add_field_to_inputs("from the next release")
    stored_definition = next_release.definition("newer")

    # A node executes the readable run, logs the unreadable jobs, and postpones the other runs.
    node.start()
    until(lambda: node.runs("&state=succeeded"), 20, "the readable run has succeeded")
    until(lambda: "newer, pager" in node.log(), 20, "the log names the job and the alert")
    until(lambda: len(postponed_runs(node)) == 2, 20, "the other runs are back in the queue")

    # `run get` and `why` explain why a run waits.
    waiting, _ = postponed_runs(node)
    assert "can't read the run's parameters" in succeed(node, "run", "get", waiting["id"])
    assert "can't read the run's parameters" in command(node, "why", "plain").stdout

    # The overviews show the unreadable job and alert.
    for overview in ("status", "doctor"):
        shown = command(node, overview).stdout
        assert "newer" in shown, overview
        assert "pager" in shown, overview
    assert "can't be read" in command(node, "alert", "list").stdout

    # Edits of the job are refused, because they would drop the unknown field.
    assert command(node, "job", "edit", "newer", "--", "true").returncode == EXIT_CONFLICT
    assert command(node, "job", "edit", "newer", "--tag", "x").returncode == EXIT_CONFLICT

    # An export reports what it leaves out. It names no owner, so applying it would delete no job.
    export = command(node, "export", "--owner", "team")
    assert export.returncode == EXIT_CONFLICT
    assert "newer, pager" in export.stderr
    exported_file = tomllib.loads(export.stdout)
    exported_names = [job["name"] for job in exported_file["jobs"]]
    assert exported_names == ["plain"]
    assert "owner" not in exported_file

    # None of these commands has changed the stored job.
    assert next_release.definition("newer") == stored_definition

    # Applying the original file makes the job readable again. No further run has succeeded.
    succeed(node, "apply", "-f", "jobs.toml", "--yes")
    assert "0 3 * * *" in succeed(node, "job", "get", "newer")
    assert len(node.runs("&state=succeeded")) == 1
