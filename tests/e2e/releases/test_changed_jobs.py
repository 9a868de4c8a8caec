"""Before an upgrade, `doctor` lists the jobs of 2.0 that will behave differently."""

import json
import os
from contextlib import closing

import pytest

from support.callers.cli import everbell
from support.versions.releases import PREVIOUS, ReleasedNode

pytestmark = pytest.mark.e2e

DATED = {"kind": "script", "text": "echo $EVERBELL_DATE"}
DAILY = {"schedule": "0 2 * * *"}
JOBS = {
    "plain": DAILY,
    "dated": DAILY | {"action": DATED},
    "latest": DAILY | {"action": DATED, "misfire": {"policy": "latest", "max_catch_up": 1}},
    "leader": DAILY | {"then": [{"job": "abroad"}, {"job": "at-home"}, {"job": "both"}]},
    "abroad": {"action": DATED, "timezone": "Asia/Tokyo"},
    "at-home": {"action": DATED},
    "step": DAILY | {"needs": ["plain"]},
    "both": DAILY | {"needs": ["leader"], "misfire": "skip"},
    "tunnel": {"action": {"kind": "command", "argv": ["setsid", "-f", "sleep", "600"]}},
}


def test_doctor_names_only_the_jobs_that_a_difference_affects(tmp_path):
    jobs = [
        {"name": name, "action": {"kind": "command", "argv": ["true"]}} | fields
        for name, fields in JOBS.items()
    ]
    with closing(ReleasedNode(PREVIOUS, tmp_path / "node")) as old:
        (old.directory / "jobs.json").write_text(json.dumps(jobs))
        old.start()
        old.commands("apply -f jobs.json", "job run tunnel --wait", "job run plain --wait")

        lines = everbell(old.directory, os.environ, "doctor").stdout.splitlines()

    findings = [line for line in lines if line.split()[:2] == ["warn", "upgrade"]]
    named = [line.split("`")[1::2] for line in findings]
    assert named == [["tunnel"], ["latest"], ["abroad"], ["step"], ["both"]]
