"""What people type works, or gets the right hint.

Each test starts with three jobs without a schedule: `a` with the tag db, `b` in Tokyo, and `c`.
"""

import json
import sys

import pytest


@pytest.fixture
def cli(cli):
    assert cli("job", "create", "a", "--tag", "db", "--", "true") == 0
    assert cli("job", "create", "b", "--tz", "Asia/Tokyo", "--", "true") == 0
    assert cli("job", "create", "c", "--", "true") == 0
    return cli


def data(cli, *command):
    assert cli(*command, "--json") == 0
    return json.loads(cli.out)["data"]


def enabled_by_name(cli):
    return {job["name"]: job["enabled"] for job in data(cli, "job", "list")}


def test_an_unknown_name_or_a_missing_confirmation_changes_none_of_the_jobs(cli):
    assert cli("job", "disable", "a", "nope") != 0
    assert cli("job", "delete", "a", "nope", "--yes") != 0
    assert cli("job", "delete", "a", "b") != 0

    assert enabled_by_name(cli) == {"a": True, "b": True, "c": True}


def test_one_command_disables_enables_or_deletes_several_jobs(cli):
    # A repeated name counts once.
    assert cli("job", "disable", "a", "b", "a") == 0
    assert cli.out == "job 1 `a` disabled\njob 2 `b` disabled\n"

    # The JSON is an object for one name, and a list for several.
    job = data(cli, "job", "enable", "a")
    assert job["name"] == "a"
    first, second = data(cli, "job", "enable", "a", "b")
    assert first["enabled"] is True
    assert second["enabled"] is True

    assert cli("job", "delete", "a", "b", "--yes") == 0
    assert enabled_by_name(cli) == {"c": True}


@pytest.fixture
def runs_on_friday(cli, monkeypatch):
    """A user at a wide terminal in India has requested runs of `a` and `b` for Friday, 18:00."""
    monkeypatch.setattr("everbell.cli.jobs.listing.local_zone", lambda: "Asia/Kolkata")
    for name in ("a", "b"):
        assert cli("job", "run", name, "--at", "friday 18:00") == 0
    monkeypatch.setattr(type(sys.stdout), "isatty", lambda _: True, raising=False)
    monkeypatch.setenv("COLUMNS", "160")


def test_job_list_shows_tags_and_gives_next_runs_in_the_users_zone(cli, runs_on_friday):
    assert cli("job", "list") == 0

    header, row_a, row_b, _row_c = cli.out.splitlines()
    assert "NEXT IST" in header
    assert row_a.endswith("db")
    assert "Asia/Tokyo" in row_b
    assert "14:30:00" in row_b  # 18:00 in Tokyo is 14:30 in India


def test_job_next_shows_a_requested_run_in_the_jobs_zone(cli, runs_on_friday):
    assert cli("job", "next", "b") == 0

    assert "18:00:00" in cli.out
    assert "requested" in cli.out


def test_an_invalid_time_for_a_run_gets_examples_of_future_times_only(cli):
    assert cli("job", "run", "a", "--at", "soon") != 0

    assert "friday 18:00" in cli.err
    assert "ago" not in cli.err


@pytest.mark.parametrize(("verb", "hint"), [("undo", "job restore"), ("copy", "Duplicate")])
def test_a_verb_that_does_not_exist_gets_a_hint_at_the_feature(cli, verb, hint):
    assert cli("job", verb, "a") != 0
    assert hint in cli.err


def test_a_search_of_output_skips_alerts_unless_a_job_is_named(cli, monkeypatch):
    queries = []

    def pages(_api, _operation, query, _limit):
        queries.append(query.copy())
        return {"data": [{"id": "1-1", "matching_line": "disk full"}]}

    monkeypatch.setattr("everbell.cli.api.Api.pages", pages)

    assert cli("run", "list", "--grep", "disk") == 0
    assert cli.out.endswith("\tdisk full\n")
    assert cli("run", "list", "--grep", "disk", "--job", "a") == 0
    assert cli.out.endswith("\tdisk full\n")

    query_for_all_jobs, query_for_one_job = queries
    assert query_for_all_jobs["without_alerts"] is True
    assert query_for_one_job["without_alerts"] is None


def test_one_command_resolves_several_jobs(cli):
    assert cli("job", "resolve", "a", "b") == 0

    assert cli.out == "job 1 `a` resolved\njob 2 `b` resolved\n"
