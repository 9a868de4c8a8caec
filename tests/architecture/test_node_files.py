"""Neither the repository nor a release has the files of a node."""

import runpy
import shutil
from pathlib import Path

import pytest

from support.machines.clone import ROOT, tracked_files

SCRIPT = runpy.run_path(str(ROOT / "scripts/node_files.py"))
node_files = SCRIPT["node_files"]
node_files_in_package = SCRIPT["node_files_in_package"]


def test_git_tracks_no_files_of_a_node():
    assert node_files(tracked_files()) == []


@pytest.mark.parametrize(
    "path",
    [
        ".everbell",
        "bench/.everbell",
        ".everbell.old-2026-01-01T120000",
        ".everbell-agent",
        ".everbell-run/everbell.toml",
        "everbell.toml",
        "everbell.db",
        "everbell.db-wal",
        "db-everbell.sqlite3",
    ],
)
def test_a_file_of_a_node_is_recognized(path):
    assert node_files([path, "README.md"]) == [path]


@pytest.fixture
def sources(tmp_path):
    """A project's folder with a secrets file."""
    directory = tmp_path / "everbell-1.5.0"
    directory.mkdir()
    (directory / ".everbell").touch()
    (directory / "README.md").touch()
    return directory


def test_secrets_in_a_source_distribution_are_found(sources):
    archive = shutil.make_archive(str(sources), "gztar", sources.parent, sources.name)

    assert node_files_in_package(Path(archive)) == [".everbell"]


def test_secrets_in_a_wheel_are_found(sources):
    archive = Path(shutil.make_archive(str(sources), "zip", sources))
    wheel = archive.rename(archive.with_suffix(".whl"))

    assert node_files_in_package(wheel) == [".everbell"]
