"""`--needs` on the command line."""

import json

import pytest


def test_the_schedule_is_copied_with_the_exclusions_of_both(ready):
    first = ("--cron", "0 2 * * *", "--tz", "Europe/Oslo", "--exclude", "--12-25")
    assert ready("job", "create", "a", *first, "--", "true") == 0
    assert ready("job", "create", "b", "--needs", "a", "--exclude", "sun", "--", "true") == 0
    assert "warning" not in ready.err
    assert ready("job", "get", "b", "--json") == 0
    job = json.loads(ready.out)["data"]
    assert (job["schedule"], job["timezone"]) == ("0 2 * * *", "Europe/Oslo")
    assert job["exclude"] == ["--12-25", "sun"]


@pytest.mark.parametrize(
    "when", [("H 2 * * *",), ("0 2 * * H(0-1)",), ("0~30 2 * * *",), ("@daily", "--jitter", "10m")]
)
def test_a_schedule_that_gives_each_job_other_times_is_not_copied(ready, when):
    assert ready("job", "create", "a", "--cron", *when, "--", "true") == 0
    assert ready("job", "create", "b", "--needs", "a", "--", "true") == 2
    assert "gives each job other times" in ready.err
    assert "add --schedule" in ready.err


def test_deleting_or_disabling_a_needed_job_names_those_that_need_it(ready):
    assert ready("job", "create", "a", "--cron", "@daily", "--", "true") == 0
    assert ready("job", "create", "b", "--needs", "a", "--", "true") == 0
    assert ready("job", "disable", "a") == 0
    assert "`b` needs `a`, which is disabled" in ready.err
    assert ready("job", "delete", "a", "--yes") == 0
    assert "`b` needs this job" in ready.err
