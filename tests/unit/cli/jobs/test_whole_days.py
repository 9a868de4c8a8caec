"""A new interval in days or weeks keeps its local time. Hours and stored jobs don't."""

import json
import shlex
from datetime import datetime, timedelta
from itertools import pairwise
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from support.callers.interfaces import Interfaces

ZONE = "Europe/Berlin"
JOB = {"name": "a", "timezone": ZONE, "action": {"kind": "command", "argv": ["true"]}}
START = "2090-03-20T12:00"


def data(cli, *words):
    assert cli(*words, "--json") == 0, cli.err
    return json.loads(cli.out)["data"]


def create(cli, options):
    assert cli("job", "create", "a", "--tz", ZONE, *shlex.split(options), "--", "true") == 0


def apply(cli, *jobs, **file):
    Path("jobs.json").write_text(json.dumps({"jobs": jobs, **file}))
    assert cli("apply", "-f", "jobs.json", "--yes") == 0, cli.err


def local_runs(cli, name="a"):
    """Return the local times of the next 100 runs."""
    slots = data(cli, "job", "next", name, "-n", "100")
    times = (datetime.fromisoformat(slot["at"]).astimezone(ZoneInfo(ZONE)) for slot in slots)
    return [at.replace(tzinfo=None) for at in times]


def usual_steps(cli):
    """Return the distances between runs on the local clock, except around its missing hour."""
    runs = local_runs(cli)
    return {b - a for a, b in pairwise(runs) if {a.hour, b.hour} != {2, 3}}


@pytest.mark.parametrize(
    ("options", "days"),
    [
        ("--every 1d", 1),
        ("--every '2 weeks'", 14),
        ("--schedule 'every day'", 1),
        ("--schedule 'every 1 week 2 days'", 9),
    ],
)
def test_it_counts_local_days_from_its_creation(cli, options, days):
    create(cli, options)

    created = datetime.fromisoformat(data(cli, "job", "get", "a")["created_at"])
    first = local_runs(cli)[0].replace(tzinfo=ZoneInfo(ZONE))
    assert abs(first - created - timedelta(days=days)) < timedelta(hours=2)
    assert usual_steps(cli) == {timedelta(days=days)}
    assert " at " in data(cli, "job", "get", "a")["schedule"]


@pytest.mark.parametrize("days", [1, 7])
@pytest.mark.parametrize(("option", "skipped"), [("--start-at", 0), ("--anchor-at", 1)])
def test_it_keeps_the_time_of_its_start_or_anchor(cli, option, skipped, days):
    create(cli, f"--every {days}d {option} {START}")

    start = datetime.fromisoformat(START)
    assert local_runs(cli) == [start + timedelta(days * (n + skipped)) for n in range(100)]


def test_the_form_keeps_the_local_time(cli):
    with Interfaces(cli, ()) as interfaces:
        interfaces.open("jobs/new")
        typed = {"name": "a", "kind": "command", "argv": "/bin/true", "timezone": ZONE}
        interfaces.press("Create job", when="every", every="3 days", start=START, **typed)

    assert {at.hour for at in local_runs(cli)} == {12}


def test_24_hours_are_elapsed_time_and_are_called_so(cli):
    create(cli, f"--every 24h --start-at {START}")

    assert "every 24 hours" in cli.out + cli.err
    assert {at.hour for at in local_runs(cli)} == {12, 13}


@pytest.mark.parametrize("schedule", ["every day", "every 2 weeks"])
@pytest.mark.parametrize(
    "fields", [{}, {"start_at": START}, {"anchor_at": START}, {"jitter": "1h"}]
)
def test_its_file_changes_nothing_the_second_time(cli, schedule, fields):
    apply(cli, JOB | fields | {"schedule": schedule})

    apply(cli, JOB | fields | {"schedule": schedule})

    assert data(cli, "job", "get", "a")["version"] == 1


def test_a_stored_interval_keeps_its_times_when_its_file_is_applied(cli):
    job = JOB | {"schedule": "every 4 days"}
    apply(cli, job, format_version=1)
    runs = local_runs(cli)

    apply(cli, job | {"tags": ["new"]})

    assert local_runs(cli) == runs
    assert len({at.hour for at in runs}) > 1


def test_the_steps_of_a_file_get_the_same_times(cli):
    first = JOB | {"schedule": "every week"}

    apply(cli, first, first | {"name": "b", "needs": "a"})

    assert local_runs(cli, "b") == local_runs(cli)


@pytest.mark.parametrize("days", [1, 7])
def test_jitter_gives_it_no_run_at_its_creation(cli, days):
    create(cli, f"--every {days}d --jitter 1h")

    job = data(cli, "job", "get", "a")
    delay = datetime.fromisoformat(job["next_run"]) - datetime.fromisoformat(job["created_at"])
    assert abs(delay - timedelta(days=days)) < timedelta(hours=3)


@pytest.mark.parametrize(("before", "after"), [("1", "2"), ("2", "3")])
def test_another_number_of_days_keeps_the_time(cli, before, after):
    create(cli, f"--every {before}d --anchor-at {START}")

    assert cli("job", "edit", "a", "--schedule", f"every {after} days") == 0, cli.err

    assert {at.hour for at in local_runs(cli)} == {12}


def test_a_new_step_gets_the_times_of_a_stored_interval(cli):
    first = JOB | {"schedule": "every 4 days", "anchor_at": START}
    apply(cli, first, format_version=1)

    apply(cli, first, first | {"name": "b", "needs": "a"})

    assert local_runs(cli, "b")[-50:] == local_runs(cli)[-50:]
