"""No node starts in a copy of a directory while its original runs, or in an empty new release."""

import asyncio
import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from everbell import Everbell
from everbell.bootstrap.node_storage import open_connections
from everbell.config.loader import load_settings
from everbell.config.secrets import require_secrets
from everbell.domain.errors import ConfigError
from everbell.stores.sqlite.presence import Presence

pytestmark = pytest.mark.slow


def start_node():
    """Open the database here as every kind of node does. Raises ConfigError."""

    async def open_for_node():
        async with open_connections(load_settings(None, os.environ), require_secrets(".")):
            pass

    asyncio.run(open_for_node())


def start_application():
    async def run():
        async with Everbell().running():
            pass

    asyncio.run(run())


@pytest.fixture
def original(cli, tmp_path_factory, monkeypatch):
    """Change to a copy of a node's directory, and return the lock of the original's node."""
    start_node()
    with closing(Presence("everbell.db")) as node:
        node.hold("n1")
        monkeypatch.chdir(shutil.copytree(Path.cwd(), tmp_path_factory.mktemp("other") / "copy"))
        yield node


@pytest.mark.parametrize("start", [start_node, start_application])
def test_a_copy_is_refused_while_its_original_runs(original, start):
    with pytest.raises(ConfigError, match=f"a copy of {original.database}"):
        start()


def test_a_copy_starts_after_its_original_has_stopped(original):
    original.close()
    start_node()


@pytest.mark.usefixtures("original")
def test_an_activated_copy_starts_beside_its_original(cli):
    assert cli("restore", "--activate") == 0

    assert "database activated" in cli.err
    start_node()


def test_another_installation_at_the_old_path_is_no_original(cli, original, monkeypatch):
    with monkeypatch.context() as at_old_path:
        at_old_path.chdir(original.database.parent)
        original.database.unlink()
        assert cli("init", "--new") == 0

    start_node()


@pytest.fixture
def releases(cli, tmp_path_factory):
    """A directory `releases`, whose release 1 has a job and whose release 2 is empty."""
    assert cli("job", "create", "report", "--every", "1h", "--", "true") == 0
    releases = tmp_path_factory.mktemp("shop") / "releases"
    shutil.copytree(Path.cwd(), releases / "1")
    (releases / "2").mkdir()
    return releases


def test_a_new_release_does_not_start_without_the_jobs_of_the_last(releases, monkeypatch):
    releases.with_name("current").symlink_to("releases/2")
    monkeypatch.chdir(releases.with_name("current"))

    with pytest.raises(ConfigError, match=r"releases/1/everbell\.db"):
        start_application()

    assert list(Path().iterdir()) == []


def test_a_first_start_beside_another_application_needs_no_option(releases, monkeypatch):
    monkeypatch.chdir(releases / "2")

    start_application()

    assert Path("everbell.db").exists()
