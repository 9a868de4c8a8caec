"""What a node on SQLite has confirmed survives a power cut.

The node's directory is on a mounted ext4 image. The image file has only the blocks that the file
system has written to its disk, so a copy without a sync is that disk after a power cut.
"""

import shutil
import subprocess
from contextlib import closing, contextmanager
from typing import NamedTuple

import pytest

from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.requirements import PROGRAM_PATH

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.deep,
    pytest.mark.requires("root", "loop-devices", "mkfs.ext4"),
]

JOBS = 10


class Survivors(NamedTuple):
    jobs: int
    results: int


@contextmanager
def mounted(image, place):
    # By default, ext4 commits its journal every five seconds, which could happen during the copy.
    subprocess.run(["mount", "-o", "loop,commit=600", image, place], check=True)
    try:
        yield
    finally:
        # Lazily, because the launcher of a killed node takes a moment to end.
        subprocess.run(["umount", "--lazy", place], check=True)


def survivors_of_a_cut(directory, config):
    """Create and run `JOBS` jobs, cut the power, and count what a new node finds."""
    image = directory / "disk.img"
    image_after_cut = directory / "cut.img"
    place = directory / "disk"
    place.mkdir()
    mkfs = shutil.which("mkfs.ext4", path=PROGRAM_PATH)
    subprocess.run([mkfs, "-q", "-E", "lazy_itable_init=0", image, "256M"], check=True)
    action = {"kind": "command", "argv": ["true"]}

    with mounted(image, place), closing(NodeProcess(place / "node", config)) as node:
        node.start()
        subprocess.run(["sync", "--file-system", place], check=True)  # the installation is old
        for number in range(JOBS):
            node.make("/jobs", {"name": f"job-{number}", "action": action})
            node.make(f"/jobs/job-{number}/runs", {})
        until(lambda: len(node.runs("&state=succeeded")) == JOBS, 20, "all jobs have run")
        node.kill()
        subprocess.run(["cp", "--sparse=always", image, image_after_cut], check=True)

    with mounted(image_after_cut, place), closing(node):
        node.start()
        node.cli("verify")
        _, jobs = node.call("GET", "/jobs")
        # A run whose result was lost would succeed too, but in a second attempt.
        results = [run for run in node.runs("&state=succeeded") if run["attempt"] == 1]
        return Survivors(jobs=len(jobs["data"]), results=len(results))


def test_a_power_cut_loses_no_confirmed_job_or_result(tmp_path):
    assert survivors_of_a_cut(tmp_path, STEADY_NODE) == Survivors(jobs=JOBS, results=JOBS)


def test_the_same_cut_loses_data_if_commits_are_not_flushed(tmp_path):
    config = STEADY_NODE + '[database]\nsynchronous = "normal"\n'

    assert survivors_of_a_cut(tmp_path, config).results < JOBS
