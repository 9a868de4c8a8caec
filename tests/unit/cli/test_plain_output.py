"""Commands group, word and time their output for people."""

import json
import re
import sys

import pytest

from everbell.cli.health.status import failing_lines
from everbell.domain.projects.hints import project_flag
from support.callers.interfaces import Interfaces
from support.databases.failing import end_queued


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
    assert failing_lines(jobs, problems, lambda job: job["name"]) == [
        "30 jobs: the receiver returned 503",
        "  sync-2, sync-3, sync-4, sync-5, sync-6 and 25 more",
        "  for sync-2, see everbell logs x",
        "sync-40  its last run failed: exit code 1: disk full; see everbell logs x",
        "sync-41  its last run failed: exit code 1: no such file; see everbell logs x",
    ]


def test_failed_work_shows_inputs_to_people_only(cli):
    assert cli("job", "create", "remind", "--", "true") == 0
    with Interfaces(cli, ()) as interfaces:
        for user in (7, 8):
            interfaces.api("POST", "/jobs/remind/runs", {"data": {"token": "hush", "user": user}})
        interfaces.run(end_queued(interfaces.services.store, interfaces.services.clock.now_us()))
    assert cli("failed", "list") == 0
    assert "user: 7" in cli.out
    assert "user: 8" in cli.out
    assert "hush" not in cli.out
    assert cli("failed", "list", "-o", "csv") == 0
    assert cli.out.startswith("id,job,slot,state,failed,expires,why\n")
    assert cli("status") == 0
    assert "failed work  2\n" in cli.out


def test_a_claimed_run_is_waiting_for_people_and_claimed_for_programs(cli, monkeypatch):
    assert cli("job", "create", "sync", "--", "true") == 0
    assert cli("job", "run", "sync") == 0
    with Interfaces(cli, ()) as interfaces:
        interfaces.run(
            interfaces.services.store.take_queued("n1", interfaces.services.clock.now_us(), 1)
        )
    assert cli("run", "list", "--state", "claimed", "--json") == 0
    assert json.loads(cli.out)["data"][0]["state"] == "claimed"
    monkeypatch.setattr(type(sys.stdout), "isatty", lambda _: True, raising=False)
    for command in (("run", "list"), ("run", "get", "--job", "sync"), ("why", "sync")):
        assert cli(*command) == 0
        assert "claimed" not in cli.out, command


def test_why_writes_all_times_in_the_zone_of_the_job(cli):
    assert cli("job", "create", "sync", "--every", "1h", "--tz", "Asia/Tokyo", "--", "true") == 0
    assert cli("hold", "job", "sync", "--until", "3h") == 0
    assert cli("why", "sync") == 0
    assert re.search(r"on hold until [\d :-]+ JST", cli.out)
    assert not re.search(r"\dT\d", cli.out)


@pytest.mark.parametrize("option", ["--at", "--start"])
def test_an_unlike_option_is_not_suggested(bare_cli, option):
    assert bare_cli("hold", "all", option, "22:00") == 2
    assert "did you mean" not in bare_cli.err.lower()
    assert "see `everbell hold all --help`" in bare_cli.err


def test_hints_quote_the_project_and_name_the_default_only_if_it_was_chosen():
    assert project_flag("my shop") == " --project 'my shop'"
    assert project_flag(None) == ""
    assert project_flag("default") == " --project default"
