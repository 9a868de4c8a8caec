"""This version on the data of a stand-in for the next release: more tables, and more fields."""

import contextlib
import json
import os
import tomllib
from datetime import datetime, timedelta

import pytest

from everbell.domain.cluster.formats import FORMAT, release_of
from support.callers.cli import everbell
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.versions.next_release import NextRelease

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.parametrize("database", ["sqlite", "postgres", "rqlite"]),
]

CONFLICT = 6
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
    config = STEADY_NODE + (f'[database]\nurl = "{url}"\n' if url else "")
    with contextlib.closing(NodeProcess(tmp_path / "node", config)) as created:
        (created.directory / "jobs.toml").write_text(JOBS)
        succeed(created, "apply", "-f", "jobs.toml", "--yes")
        yield created


def command(node, *words):
    return everbell(node.directory, os.environ, *words)


def succeed(node, *words):
    done = command(node, *words)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_newer_tables_are_used_as_they_are(node, database, url, tmp_path):
    next_release = NextRelease(node.directory, url)
    assert next_release.oldest_format() == FORMAT - 1
    schema = next_release.migrate(oldest_format=FORMAT)

    node.start()
    succeed(node, "job", "run", "plain", "--wait")
    succeed(node, "job", "edit", "plain", "--timeout", "5m")
    succeed(node, "job", "create", "brief", "--every", "1s", "--", "true")
    until(lambda: node.runs("&job=brief&state=succeeded"), 20, "a scheduled run has succeeded")
    succeed(node, "job", "delete", "brief", "--yes")
    findings = json.loads(command(node, "doctor", "--json").stdout)
    if database != "postgres":
        succeed(node, "backup", "copy.db")
    assert node.stop() == 0
    if database == "sqlite":
        succeed(node, "restore", "copy.db", "--yes")
        succeed(node, "compact")
    moved = command(node, "migrate", "--to", f"sqlite:///{tmp_path}/other.db")

    assert "allows this one" in str(findings)
    assert "none is failing" in str(findings)
    assert "another program" not in str(findings)
    assert "newer Everbell" in moved.stderr
    assert next_release.schema() == schema
    assert next_release.oldest_format() == FORMAT
    assert next_release.has_its_data()


def test_tables_that_need_a_later_release_are_refused(node, database, url):
    next_release = NextRelease(node.directory, url)

    next_release.migrate(oldest_format=FORMAT + 1)
    assert f"use Everbell {release_of(FORMAT + 1)} or later" in command(node, "start").stderr
    assert release_of(FORMAT + 1) in command(node, "doctor").stdout

    next_release.execute("DELETE FROM meta WHERE key = 'oldest_format'")
    assert "use the newer Everbell" in command(node, "job", "list").stderr


def postponed_runs(node):
    """Return the queued runs that a node has put off, unlike those that it hasn't claimed yet."""

    def delay(run):
        return datetime.fromisoformat(run["due_at"]) - datetime.fromisoformat(run["slot"])

    return [run for run in node.runs("&state=queued") if delay(run) >= timedelta(minutes=1)]


def test_what_this_version_cannot_read_stays_whole_and_visible(node, database, url):
    next_release = NextRelease(node.directory, url)
    succeed(node, "alert", "create", "pager", "--to", "http://127.0.0.1:9/hook")
    for argument in ("from the next release", "readable", "also from the next release"):
        succeed(node, "job", "run", "plain", "--arg", argument)
    for name in ("newer", "pager"):
        next_release.add_field_to_job(name)
    next_release.add_field_to_inputs("from the next release")
    stored = next_release.definition("newer")

    node.start()
    until(lambda: node.runs("&state=succeeded"), 20, "the readable run has succeeded")
    until(lambda: "newer, pager" in node.log(), 20, "the log names both")
    until(lambda: len(postponed_runs(node)) == 2, 20, "the others are back in the queue")
    waiting, _ = postponed_runs(node)
    assert "can't read the run's parameters" in succeed(node, "run", "get", waiting["id"])
    assert "can't read the run's parameters" in command(node, "why", "plain").stdout
    for words in (["status"], ["doctor"]):
        shown = command(node, *words).stdout
        assert "newer" in shown
        assert "pager" in shown

    assert "can't be read" in command(node, "alert", "list").stdout

    for edit in (["--", "true"], ["--tag", "x"]):
        assert command(node, "job", "edit", "newer", *edit).returncode == CONFLICT
    exported = command(node, "export", "--owner", "team")
    assert exported.returncode == CONFLICT
    assert "newer, pager" in exported.stderr
    assert [job["name"] for job in tomllib.loads(exported.stdout)["jobs"]] == ["plain"]
    assert "owner" not in tomllib.loads(exported.stdout)
    assert next_release.definition("newer") == stored

    succeed(node, "apply", "-f", "jobs.toml", "--yes")
    assert "0 3 * * *" in succeed(node, "job", "get", "newer")
    assert len(node.runs("&state=succeeded")) == 1
