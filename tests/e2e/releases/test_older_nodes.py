"""The upgrade waits until no node is alive that is older than the previous release."""

import contextlib
import os

import pytest

from support.callers.cli import everbell
from support.processes.nodes import free_port, until
from support.versions.releases import RELEASES, ReleasedNode, ask, checkout, oldest_and_newest

pytestmark = [pytest.mark.e2e]

CONFLICT = 6
*TOO_OLD, PREVIOUS = RELEASES
FORMAT_OF_LAST_MIGRATION = 10
"""From this format on, releases have today's tables, so only a starting node refuses theirs."""
TO_MIGRATE = [release for release in TOO_OLD if release.format < FORMAT_OF_LAST_MIGRATION]
CASES = oldest_and_newest(TO_MIGRATE, "sqlite")
CASES += [(TO_MIGRATE[0], "postgres"), (TO_MIGRATE[-1], "postgres"), (TO_MIGRATE[-1], "rqlite")]


def new_command(node, *words):
    return everbell(node.directory, os.environ, *words)


def migration_names(release, database):
    """Return the migrations of a release; None = this version. rqlite uses those of SQLite."""
    store = "postgres" if database == "postgres" else "sqlite"
    folder = checkout(release) / "src/everbell/stores" / store / "migrations"
    return {file.name for file in folder.glob("*.sql")}


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize(("release", "database"), CASES, ids=str)
def test_the_upgrade_changes_nothing_until_an_older_node_has_stopped(
    release, database, url, tmp_path
):
    with contextlib.closing(ReleasedNode(release, tmp_path / "node", url)) as old:
        old.commands("job create kept --every 1h -- true")
        old.start()
        [node] = old.call("GET", "/nodes")[1]["data"]

        for words in (["init"], ["start", "--port", str(free_port())], ["job", "disable", "kept"]):
            refused = new_command(old, *words)
            assert refused.returncode == CONFLICT, refused.stderr
            assert f"node {node['name']}" in refused.stderr
            assert f"version {node['version']}" in refused.stderr
            assert "upgrading" not in refused.stderr
        # The release would refuse tables that are newer than its own.
        assert "kept" in old.commands("job list")[0]
        assert "no node is up" not in new_command(old, "doctor").stdout

        assert old.stop() == 0
        upgraded = new_command(old, "job", "disable", "kept")
        assert upgraded.returncode == 0, upgraded.stderr
        assert "upgrading" in upgraded.stderr, upgraded.stderr


def test_a_killed_older_node_stops_the_upgrade_only_until_its_lease_ends(tmp_path):
    with contextlib.closing(ReleasedNode(TO_MIGRATE[-1], tmp_path / "node")) as old:
        config = old.directory / "everbell.toml"
        config.write_text(config.read_text().replace("lease = 10", "lease = 3"))
        old.start()
        old.kill()
        until(lambda: new_command(old, "init").returncode == 0, 30, "the lease has ended")


@pytest.mark.parametrize("database", ["sqlite", "postgres", "rqlite"])
def test_a_node_of_the_previous_release_keeps_working_during_the_upgrade(database, url, tmp_path):
    with contextlib.closing(ReleasedNode(PREVIOUS, tmp_path / "node", url)) as old:
        old.start()
        upgraded = new_command(old, "job", "create", "new", "--every", "1s", "--", "true")
        assert upgraded.returncode == 0, upgraded.stderr
        has_new_migrations = migration_names(None, database) != migration_names(PREVIOUS, database)
        assert ("upgrading" in upgraded.stderr) == has_new_migrations, upgraded.stderr
        until(lambda: old.runs("&state=succeeded"), 20, "the older node has run the job")


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("database", ["sqlite", "postgres", "rqlite"])
def test_a_start_without_a_migration_refuses_an_older_node_too(database, url, tmp_path):
    with contextlib.closing(ReleasedNode(TOO_OLD[-1], tmp_path / "node", url)) as old:
        old.start()
        ask(PREVIOUS, ["job create upgraded --every 1h -- true"], old.directory)

        refused = new_command(old, "start", "--port", str(free_port()))

        assert refused.returncode == CONFLICT, refused.stderr
        assert "stop every node that is older" in refused.stderr
        assert len(old.call("GET", "/nodes")[1]["data"]) == 1
