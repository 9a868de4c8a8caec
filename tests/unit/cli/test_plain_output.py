"""Commands group, word and time their output for people."""

import json
import re
import sys

import pytest

from everbell.cli import cluster
from everbell.domain.projects.hints import project_flag
from support.failing import end_queued
from support.interfaces import Interfaces


def problem(cause, last_line=""):
    return {"code": "failed", "cause": cause, "last_line": last_line, "hint": "everbell logs x"}


def test_status_groups_the_jobs_that_fail_for_one_cause():
    problems = {
        number: problem(f"its last {number} runs failed: shop{number}.test:443 returned 503")
        for number in range(2, 32)
    }
    problems[40] = problem("its last run failed: exit code 1", "disk full")
    problems[41] = problem("its last run failed: exit code 1", "no such file")
    jobs = [
        {"id": number, "name": f"sync-{number}", "action": {"url": f"https://shop{number}.test/a"}}
        for number in problems
    ]
    assert cluster.failing_lines(jobs, problems, lambda job: job["name"]) == [
        "30 jobs: the receiver returned 503",
        "  sync-2, sync-3, sync-4, sync-5, sync-6 and 25 more",
        "  for sync-2, see everbell logs x",
        "sync-40  its last run failed: exit code 1: disk full; see everbell logs x",
        "sync-41  its last run failed: exit code 1: no such file; see everbell logs x",
    ]


def test_failed_work_shows_inputs_to_people_only(ready):
    assert ready("job", "create", "remind", "--", "true") == 0
    with Interfaces(ready, ()) as ways:
        for user in (7, 8):
            ways.api("POST", "/jobs/remind/runs", {"data": {"token": "hush", "user": user}})
        ways.run(end_queued(ways.services.store, ways.services.clock.now_us()))
    assert ready("failed", "list") == 0
    assert "user: 7" in ready.out
    assert "user: 8" in ready.out
    assert "hush" not in ready.out
    assert ready("failed", "list", "-o", "csv") == 0
    assert ready.out.startswith("id,job,state,failed,expires,why\n")
    assert ready("status") == 0
    assert "failed work  2\n" in ready.out


def test_a_claimed_run_is_waiting_for_people_and_claimed_for_programs(ready, monkeypatch):
    assert ready("job", "create", "sync", "--", "true") == 0
    assert ready("job", "run", "sync") == 0
    with Interfaces(ready, ()) as ways:
        ways.run(ways.services.store.take_queued("n1", ways.services.clock.now_us(), 1))
    assert ready("run", "list", "--state", "claimed", "--json") == 0
    assert json.loads(ready.out)["data"][0]["state"] == "claimed"
    monkeypatch.setattr(type(sys.stdout), "isatty", lambda _: True, raising=False)
    for command in (("run", "list"), ("run", "get", "--job", "sync"), ("why", "sync")):
        assert ready(*command) == 0
        assert "claimed" not in ready.out, command


def test_why_writes_all_times_in_the_zone_of_the_job(ready):
    assert ready("job", "create", "sync", "--every", "1h", "--tz", "Asia/Tokyo", "--", "true") == 0
    assert ready("hold", "job", "sync", "--until", "3h") == 0
    assert ready("why", "sync") == 0
    assert re.search(r"on hold until [\d :-]+ JST", ready.out)
    assert not re.search(r"\dT\d", ready.out)


@pytest.mark.parametrize("option", ["--at", "--start"])
def test_an_unlike_option_is_not_suggested(cli, option):
    assert cli("hold", "all", option, "22:00") == 2
    assert "did you mean" not in cli.err.lower()
    assert "see `everbell hold all --help`" in cli.err


def test_hints_quote_the_project_and_name_the_default_only_if_it_was_chosen():
    assert project_flag("my shop") == " --project 'my shop'"
    assert project_flag(None) == ""
    assert project_flag("default") == " --project default"
