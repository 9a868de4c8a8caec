"""`everbell job next --tz` reads and shows times in that zone."""

import json

import pytest


@pytest.fixture(autouse=True)
def job(cli):
    options = ["--schedule", "0 3 * * *", "--tz", "Asia/Tokyo"]
    assert cli("job", "create", "a", *options, "--", "true") == 0


def test_a_period_is_read_in_the_zone(cli):
    period = ["--since", "2090-01-01T02:59", "--until", "2090-01-01T03:01"]

    assert cli("job", "next", *period, "--tz", "Asia/Tokyo", "--json") == 0

    assert [run["at"] for run in json.loads(cli.out)["data"]] == ["2089-12-31T18:00:00Z"]


def test_the_slots_of_a_job_are_shown_in_the_zone(cli):
    assert cli("job", "next", "a", "--tz", "Asia/Kolkata") == 0

    assert "23:30" in cli.out


def test_an_unknown_zone_is_refused(cli):
    assert cli("job", "next", "a", "--tz", "Tokio") == 2
