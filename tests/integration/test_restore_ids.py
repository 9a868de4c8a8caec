"""After a restore, nothing new gets the id of something that was created since the backup."""

import json
import os
import shutil
import sqlite3
import subprocess
from contextlib import closing

import pytest

from support.callers.cli import everbell
from support.servers.postgres_server import programs
from support.servers.rqlite_cluster import RqliteCluster

pytestmark = [pytest.mark.timeout(240)]


@pytest.fixture
def env():
    return dict(os.environ)


@pytest.fixture
def run(tmp_path, env):
    def run_line(line):
        done = everbell(tmp_path, env, *line.split())
        assert done.returncode == 0, done.stderr
        return done.stdout

    return run_line


@pytest.fixture
def last_audit_id(run, env, tmp_path):
    """No command lists the audit log, so this reads the table."""

    def read():
        url = env.get("EVERBELL_DATABASE_URL", "")
        if url.startswith("postgres"):
            query = [programs() / "psql", url, "-Atc", "SELECT max(id) FROM everbell.audit"]
            return int(subprocess.check_output(query))
        run("backup current.db --force")
        with closing(sqlite3.connect(tmp_path / "current.db")) as db:
            return db.execute("SELECT max(id) FROM audit").fetchone()[0]

    return read


@pytest.fixture
def create_records(run, last_audit_id):
    """Create records; return their ids by kind, with those of the hold and the last audit entry."""

    def data_of(line):
        return json.loads(run(line))["data"]

    def create():
        return {
            "project": data_of("project create shop --json")["id"],
            "credential": data_of("credential create --name key --json")["id"],
            "job": data_of("job create report --every 1h --json -- true")["id"],
            "hold": data_of("hold list --json")[0]["id"],
            "audit": last_audit_id(),
        }

    return create


def reused_kinds(lost_ids, new_ids):
    return [kind for kind in new_ids if new_ids[kind] <= lost_ids[kind]]


@pytest.mark.parametrize("is_file_lost", [False, True], ids=["replaced", "lost"])
def test_sqlite(run, create_records, tmp_path, is_file_lost):
    run("init")
    run("backup saved.db")
    run("hold all")
    lost_ids = create_records()
    if is_file_lost:
        shutil.move(tmp_path / "everbell.db", tmp_path / "lost.db")
    run("restore saved.db --hold --yes")
    assert reused_kinds(lost_ids, create_records()) == []


def test_postgres(run, create_records, env, tmp_path, postgres_server):
    url = postgres_server.url(postgres_server.new_database())
    env["EVERBELL_DATABASE_URL"] = url
    run("init")
    dump = [programs() / "pg_dump", "--file", "saved.sql", url]
    subprocess.run(dump, cwd=tmp_path, check=True, capture_output=True)
    run("hold all")
    lost_ids = create_records()
    load = [programs() / "psql", url, "-c", "DROP SCHEMA everbell CASCADE", "-f", "saved.sql"]
    subprocess.run(load, cwd=tmp_path, check=True, capture_output=True)
    run("restore --after-pg-restore --hold --yes")
    assert reused_kinds(lost_ids, create_records()) == []


@pytest.mark.requires("rqlite")
def test_rqlite(run, create_records, env, request):
    run("init")
    run("backup saved.db")
    cluster = RqliteCluster()
    request.addfinalizer(cluster.close)
    env["EVERBELL_DATABASE_URL"] = cluster.url
    run("init --new")
    run("hold all")
    lost_ids = create_records()
    run("restore saved.db --hold --yes")
    assert reused_kinds(lost_ids, create_records()) == []
