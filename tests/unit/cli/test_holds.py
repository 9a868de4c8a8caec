"""Holds by name, holds in the output about jobs, and planned holds."""

import json
from datetime import datetime, timedelta
from unittest.mock import AsyncMock

import pytest

from everbell.telemetry.clock import SystemClock
from everbell.usecases import holds

pytestmark = pytest.mark.slow
PLAN = ("hold", "job", "report", "--until", "2h", "--from", "90m", "--reason", "new disk")


@pytest.fixture
def cli(cli):
    assert cli("job", "create", "report", "--every", "1h", "--", "true") == 0
    return cli


def document(cli, *command):
    assert cli(*command, "--json") == 0, cli.err
    return json.loads(cli.out)


@pytest.mark.parametrize("command", ["job list", "job next report", "status"])
def test_active_and_planned_holds_are_named(cli, command):
    assert cli("hold", "project", "default") == 0
    assert cli(*PLAN) == 0
    assert cli(*command.split()) == 0
    assert "hold 1 pauses project `default`" in cli.out + cli.err
    assert "hold 2 will pause job `report` from" in cli.out + cli.err


@pytest.mark.parametrize("hours", [1, 3, 9])
def test_a_plan_is_named_exactly_if_it_covers_the_next_run(cli, hours):
    assert cli("hold", "all", "--from", "2h", "--until", "4h", "--then", "skip") == 0
    is_covered = hours == 3

    for command in (f"create j --every {hours}h -- true", "edit j --tag a", "enable j", "get j"):
        assert cli("job", *command.split()) == 0

        assert ("will pause all jobs" in cli.out + cli.err) == is_covered
        if command == "get j":
            assert ("on hold" in cli.out) == is_covered
        else:
            assert ("next run" in cli.out) != is_covered


def test_a_new_job_promises_no_run_under_a_hold(cli):
    assert cli("hold", "all") == 0
    assert cli("job", "create", "sync", "--every", "1h", "--", "true") == 0
    assert "next run" not in cli.out
    assert "hold 1 pauses all jobs" in cli.err


def test_a_name_releases_only_the_active_hold(cli):
    assert cli(*PLAN) == 0
    assert cli("hold", "job", "report") == 0
    assert cli("hold", "release", "report", "--missed", "skip") == 0
    assert cli("hold", "release", "report", "--missed", "skip") == 5
    assert cli("hold", "release", "--missed", "skip") == 2
    listed = document(cli, "hold", "list")
    assert listed["data"] == []
    assert [plan["target"] for plan in listed["planned"]] == ["report"]


def test_an_ambiguous_name_releases_nothing(cli):
    assert cli("project", "create", "report") == 0
    assert cli("hold", "job", "report") == 0
    assert cli("hold", "project", "report") == 0
    assert cli("hold", "release", "report", "--missed", "skip") == 2
    assert len(document(cli, "hold", "list")["data"]) == 2


def test_only_a_plan_ends_without_a_choice(cli):
    assert cli(*PLAN) == 0
    assert cli("hold", "all") == 0
    assert cli("hold", "release", "1") == 0
    assert cli("hold", "release", "2") == 2
    assert "missing option '--missed'" in cli.err
    status = document(cli, "status")["data"]
    assert status["planned_holds"] == []
    assert len(status["holds"]) == 1


@pytest.mark.parametrize("until", ["3h", "01:00"])
def test_the_end_counts_from_the_start(cli, until):
    plan = document(cli, "hold", "all", "--until", until, "--from", "tomorrow 22:00")["data"]
    length = datetime.fromisoformat(plan["until"]) - datetime.fromisoformat(plan["starts_at"])
    assert length == timedelta(hours=3)


def test_next_runs_are_held_only_inside_the_plan(cli):
    assert cli(*PLAN) == 0
    runs = document(cli, "job", "next", "--until", "6h")["data"]
    assert [run["note"] for run in runs if run["state"] == "held"] == ["planned hold: new disk"] * 2


def test_a_release_shows_its_warnings(cli, monkeypatch):
    async def warnings(*_):
        return ["the job misses a run"]

    monkeypatch.setattr("everbell.usecases.holds.release_warnings", warnings)
    assert cli("hold", "all") == 0
    assert cli("hold", "release", "--missed", "skip") == 0
    assert "note: the job misses a run" in cli.err


def test_a_plan_that_has_begun_without_a_node_is_released_and_not_cancelled(cli, monkeypatch):
    assert cli(*PLAN) == 0
    in_window_us = SystemClock().now_us() + 7200 * 1_000_000
    monkeypatch.setattr(SystemClock, "now_us", lambda _: in_window_us)

    assert cli("hold", "release", "1", "--missed", "skip") == 0

    assert "hold 1 released; missed runs: skip" in cli.err


def test_the_project_tells_namesakes_apart(cli):
    assert cli("project", "create", "shop") == 0
    assert cli("hold", "job", "report") == 0
    assert cli("job", "create", "report", "-p", "shop", "--", "true") == 0
    assert cli("hold", "job", "report", "-p", "shop") == 0
    assert cli("hold", "all") == 0
    release = ("hold", "release", "--missed", "skip", "-p", "shop")

    assert [row["id"] for row in document(cli, "hold", "list", "-p", "shop")["data"]] == [2, 3]
    assert cli(*release, "report") == 0
    assert cli(*release, "report") == 5
    assert cli(*release, "1") == 5
    assert cli(*release) == 2

    assert [row["project"] for row in document(cli, "hold", "list")["data"]] == ["default", None]


@pytest.mark.parametrize("zone", ["UTC", "Asia/Tokyo"])
def test_the_window_is_also_shown_in_another_zone_of_the_job(cli, zone):
    assert cli("job", "edit", "report", "--tz", zone) == 0

    assert cli("hold", "job", "report", "--from", "tomorrow 02:00", "--until", "1h") == 0

    assert ("the job's time zone" in cli.err) == (zone != "UTC")
    assert ("11:00:00 JST until" in cli.err) == (zone != "UTC")


def test_enabling_several_jobs_reads_the_holds_once_and_prints_the_same(cli, monkeypatch):
    assert cli("job", "create", "other", "--every", "1h", "--", "true") == 0
    assert cli("hold", "project", "default") == 0
    assert cli("hold", "job", "report") == 0
    assert cli("hold", "job", "other", "--from", "30m", "--until", "2h", "--then", "skip") == 0
    separately = ""
    for name in ("report", "other"):
        assert cli("job", "enable", name) == 0
        separately += cli.err
    read_holds = AsyncMock(wraps=holds.pausing)
    monkeypatch.setattr(holds, "pausing", read_holds)

    assert cli("job", "enable", "report", "other") == 0

    assert cli.err == separately
    assert read_holds.call_count == 1
