"""`--needs` on the command line."""

import json

import pytest


def test_the_schedule_is_copied_with_the_exclusions_of_both(cli):
    first = ("--cron", "0 2 * * *", "--tz", "Europe/Oslo", "--exclude", "--12-25")
    assert cli("job", "create", "a", *first, "--", "true") == 0
    assert cli("job", "create", "b", "--needs", "a", "--exclude", "sun", "--", "true") == 0
    assert "warning" not in cli.err
    assert cli("job", "get", "b", "--json") == 0
    job = json.loads(cli.out)["data"]
    assert job["schedule"] == "0 2 * * *"
    assert job["timezone"] == "Europe/Oslo"
    assert job["exclude"] == ["--12-25", "sun"]


@pytest.mark.parametrize(
    "when", [("H 2 * * *",), ("0 2 * * H(0-1)",), ("0~30 2 * * *",), ("@daily", "--jitter", "10m")]
)
def test_a_schedule_that_gives_each_job_other_times_is_not_copied(cli, when):
    assert cli("job", "create", "a", "--cron", *when, "--", "true") == 0
    assert cli("job", "create", "b", "--needs", "a", "--", "true") == 2
    assert "gives each job other times" in cli.err
    assert "add --schedule" in cli.err


@pytest.mark.parametrize(
    "schedule", ["every other day at 09:00", "every 2 weeks on thursday at 09:00"]
)
def test_a_phrase_with_the_letter_h_is_copied_with_its_start(cli, schedule):
    when = ("--schedule", schedule, "--start-at", "2026-01-01")
    assert cli("job", "create", "a", *when, "--", "true") == 0

    assert cli("job", "create", "b", "--needs", "a", "--", "true") == 0, cli.err

    assert cli("job", "get", "a", "--json") == 0
    needed = json.loads(cli.out)["data"]
    assert cli("job", "get", "b", "--json") == 0
    assert json.loads(cli.out)["data"]["next_run"] == needed["next_run"]


def test_deleting_or_disabling_a_needed_job_names_those_that_need_it(cli):
    assert cli("job", "create", "a", "--cron", "@daily", "--", "true") == 0
    assert cli("job", "create", "b", "--needs", "a", "--", "true") == 0
    assert cli("job", "disable", "a") == 0
    assert "`b` needs `a`, which is disabled" in cli.err
    assert cli("job", "delete", "a", "--yes") == 0
    assert "`b` still refers to it" in cli.err


@pytest.mark.parametrize("on_each", ["a", "b"])
def test_the_times_of_a_job_on_each_machine_are_compared_too(cli, on_each):
    options = {"a": ["--cron", "7 2 * * *"], "b": ["--cron", "0 2 * * *", "--needs", "a"]}
    options[on_each] += ["--run-on", "each"]
    for name in "ab":
        assert cli("job", "create", name, *options[name], "--", "true") == 0
    assert "runs again 7m later" in cli.err


@pytest.mark.parametrize(("needed", "cycle"), [("b", "c needs b needs c"), ("a", "c needs c")])
def test_a_rename_hides_no_cycle(cli, needed, cycle):
    assert cli("job", "create", "a", "--cron", "@daily", "--", "true") == 0
    assert cli("job", "create", "b", "--needs", "a", "--", "true") == 0
    assert cli("job", "edit", "a", "--name", "c", "--needs", needed) == 2
    assert f"forms a cycle: {cycle}" in cli.err
