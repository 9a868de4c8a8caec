"""``everbell restore`` into a cluster that is new, was lost, or was moved."""

import json
import os

import pytest

from support.callers.cli import everbell
from support.servers.rqlite_cluster import RqliteCluster

pytestmark = [pytest.mark.requires("rqlite"), pytest.mark.timeout(120)]


@pytest.mark.parametrize(
    "before",
    [(), ("init --new",), ("init --new", "migrate --to sqlite:///moved.db")],
    ids=["no tables", "no jobs", "moved"],
)
def test_a_backup_replaces_whatever_the_cluster_has(tmp_path, before):
    env = dict(os.environ)

    def run(line):
        done = everbell(tmp_path, env, *line.split())
        assert done.returncode == 0, done.stderr
        return done.stdout

    for line in ("init", "job create saved --every 1h -- true", "backup saved.db"):
        run(line)
    cluster = RqliteCluster()
    try:
        env["EVERBELL_DATABASE_URL"] = cluster.url
        for line in (*before, "restore saved.db --yes", "job disable saved"):
            run(line)
        assert "saved" in run("job list")
    finally:
        cluster.close()
    kept = [path.stat().st_mode & 0o777 for path in tmp_path.glob("*.before-restore-*")]
    assert kept == ([0o600] if before else [])


def test_other_tables_are_refused_and_no_token_is_used_twice(tmp_path, request, monkeypatch):
    for line in ("init", "backup saved.db"):
        everbell(tmp_path, {}, *line.split()).check_returncode()
    cluster = RqliteCluster()
    request.addfinalizer(cluster.close)

    def restore():
        env = {"EVERBELL_DATABASE_URL": cluster.url}
        return everbell(tmp_path, env, "restore", "saved.db", "--yes")

    cluster.execute("CREATE TABLE other (value)")
    assert "another program" in restore().stderr
    cluster.execute("DROP TABLE other")
    restore().check_returncode()

    used_token = 1 << 50

    def use_tokens(*args, **options):
        cluster.execute(f"UPDATE fence SET token = {used_token}")

    monkeypatch.setattr("everbell.cli.database.backup.confirm", use_tokens)
    restore().check_returncode()
    answer = json.loads(cluster.nodes[0].ask("/db/query", ["SELECT token FROM fence"]))
    assert answer["results"][0]["values"][0][0] >= used_token
