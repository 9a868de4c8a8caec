"""A node whose SQLite database, log and temporary directory are on a disk that a job keeps full."""

import shutil
from contextlib import closing

import pytest

from everbell.telemetry.disk import SPARE_NAME
from support.processes.nodes import NodeProcess, until
from support.proof.disk import Disk

pytestmark = [pytest.mark.requires("root"), pytest.mark.timeout(300)]

FILL = "while :; do cat /dev/zero >> app.log 2> /dev/null; sleep 0.01; done"


@pytest.fixture
def node(tmp_path, monkeypatch):
    with closing(Disk(tmp_path / "disk", megabytes=120)) as disk:
        assert disk.is_mounted
        (tmp_path / "disk/tmp").mkdir()
        monkeypatch.setenv("TMPDIR", str(tmp_path / "disk/tmp"))
        with closing(NodeProcess(tmp_path / "disk/node")) as node:
            node.start()
            yield node


def test_the_job_that_cleans_up_starts(node):
    place = str(node.directory)
    spare_file = node.directory / SPARE_NAME
    node.cli("job", "create", "app", "--cwd", place, "--", "sh", "-c", FILL)
    # A script in the empty directory needs the most temporary files.
    script = {"kind": "script", "text": f"rm {place}/app.log", "cwd": ""}
    node.make("/jobs", {"name": "tidy", "action": script})
    node.cli("job", "run", "app")
    until(lambda: not spare_file.stat().st_size, 20, "the node has noticed the full disk")
    until(lambda: not shutil.disk_usage(place).free, 20, "the job has taken all space")

    node.cli("job", "run", "tidy")

    until(lambda: node.runs("&job=tidy&state=succeeded"), 20, "the job has cleaned up")
