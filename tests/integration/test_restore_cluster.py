"""``everbell restore`` into a real rqlite cluster that is new, was lost, or was moved.

Each test first makes the backup `saved.db` of an installation on a local SQLite file.
"""

import json
import os

import pytest

from support.callers.cli import everbell
from support.servers.rqlite_cluster import RqliteCluster

pytestmark = [pytest.mark.requires("rqlite"), pytest.mark.timeout(120)]


@pytest.fixture
def cluster():
    started = RqliteCluster()
    yield started
    started.close()


def run(directory, env, *commands):
    """Run commands that must succeed, and return the output of the last one."""
    for command in commands:
        done = everbell(directory, env, *command.split())
        assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("earlier_commands", "modes_of_kept_copies"),
    [
        pytest.param([], [], id="no tables"),
        pytest.param(["init --new"], [0o600], id="no jobs"),
        pytest.param(["init --new", "migrate --to sqlite:///moved.db"], [0o600], id="moved"),
    ],
)
def test_a_backup_replaces_whatever_the_cluster_has(
    tmp_path, cluster, earlier_commands, modes_of_kept_copies
):
    on_file = dict(os.environ)
    on_cluster = on_file | {"EVERBELL_DATABASE_URL": cluster.url}
    run(tmp_path, on_file, "init", "job create saved --every 1h -- true", "backup saved.db")

    run(tmp_path, on_cluster, *earlier_commands, "restore saved.db --yes")

    # The job of the backup can be changed and listed.
    run(tmp_path, on_cluster, "job disable saved")
    assert "saved" in run(tmp_path, on_cluster, "job list")

    # If the cluster had a database, it is kept in a file that only its owner can read.
    modes = [path.stat().st_mode & 0o777 for path in tmp_path.glob("*.before-restore-*")]
    assert modes == modes_of_kept_copies


def test_a_restore_is_refused_until_the_table_of_another_program_is_dropped(tmp_path, cluster):
    on_cluster = {"EVERBELL_DATABASE_URL": cluster.url}
    run(tmp_path, {}, "init", "backup saved.db")

    cluster.execute("CREATE TABLE other (value)")
    refused = everbell(tmp_path, on_cluster, "restore", "saved.db", "--yes")
    assert "another program" in refused.stderr

    cluster.execute("DROP TABLE other")
    run(tmp_path, on_cluster, "restore saved.db --yes")


def test_tokens_that_nodes_use_during_a_restore_are_not_used_again(tmp_path, cluster, monkeypatch):
    on_cluster = {"EVERBELL_DATABASE_URL": cluster.url}
    run(tmp_path, {}, "init", "backup saved.db")
    run(tmp_path, on_cluster, "restore saved.db --yes")

    # Nodes keep running while the command waits for a confirmation. Each of their claims takes a
    # fencing token, and the table `fence` has the last one.
    last_used_token = 1 << 50

    def use_tokens_during_prompt(*args, **options):
        cluster.execute(f"UPDATE fence SET token = {last_used_token}")

    monkeypatch.setattr("everbell.cli.database.restore.confirm", use_tokens_during_prompt)

    run(tmp_path, on_cluster, "restore saved.db --yes")

    response = json.loads(cluster.nodes[0].ask("/db/query", ["SELECT token FROM fence"]))
    [[token]] = response["results"][0]["values"]
    assert token >= last_used_token
