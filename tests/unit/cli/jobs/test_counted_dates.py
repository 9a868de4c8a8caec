"""A job that counts months, weeks or days keeps its dates after a change of its time zone.

Its start is 1 April at midnight in UTC, which is 31 March in New York.
"""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from everbell.cli.messages import EXIT_OK
from everbell.domain.schedule.base import to_us
from everbell.system import SystemClock


@pytest.fixture(autouse=True)
def in_january(monkeypatch):
    now_us = to_us(datetime(2027, 1, 5, 12, tzinfo=UTC))
    monkeypatch.setattr(SystemClock, "now_us", lambda _: now_us)


@pytest.fixture(
    params=[
        ("every 3 months on the 15th at 09:00", "2027-04-15"),
        ("every 4 days at 07:00", "2027-04-01"),
        ("every 2 weeks on Wednesday at 09:00", None),
    ],
    ids=["months", "days", "weeks"],
)
def first_date(request, cli):
    """Create the job `vat`, move it to New York, and return the date of its first run."""
    schedule, expected = request.param
    options = ("--schedule", schedule, "--start-at", "2027-04-01", "--tz", "UTC")
    run(cli, "job", "create", "vat", *options, "--", "true")
    date = next_date(cli)
    run(cli, "job", "edit", "vat", "--tz", "America/New_York")
    assert next_date(cli) == date == (expected or date)
    return date


def run(cli, *words):
    assert cli(*words) == EXIT_OK, cli.err


def next_date(cli):
    run(cli, "job", "get", "vat", "--json")
    return json.loads(cli.out)["data"]["next_run"][:10]


def test_an_undeleted_job_keeps_its_dates(cli, first_date):
    run(cli, "job", "delete", "vat", "--yes")

    run(cli, "job", "undelete", "vat")
    run(cli, "job", "enable", "vat")

    assert next_date(cli) == first_date


def test_a_restored_version_keeps_its_dates(cli, first_date):
    run(cli, "job", "edit", "vat", "--cron", "0 9 * * *")

    run(cli, "job", "restore", "vat", "2")

    assert next_date(cli) == first_date


def export(cli):
    run(cli, "export")
    Path("jobs.toml").write_text(cli.out)


def test_an_export_creates_a_job_with_the_same_dates(cli, first_date):
    export(cli)
    run(cli, "job", "delete", "vat", "--yes")

    run(cli, "apply", "-f", "jobs.toml")

    assert next_date(cli) == first_date


def test_another_edit_keeps_the_dates(cli, first_date):
    run(cli, "job", "edit", "vat", "--description", "quarterly")

    assert next_date(cli) == first_date


def test_a_version_that_counts_from_the_day_before_does_so_again_when_it_is_restored(cli):
    schedule = "every 3 months on the 1st at 09:00"
    options = ("--schedule", schedule, "--start-at", "2027-04-01T01:00:00Z")
    run(cli, "job", "create", "vat", *options, "--tz", "America/Chicago", "--", "true")
    date = next_date(cli)
    run(cli, "job", "edit", "vat", "--cron", "0 5 * * *", "--tz", "UTC")

    run(cli, "job", "restore", "vat", "1")

    assert next_date(cli) == date == "2027-06-01"
