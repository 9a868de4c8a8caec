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
def ready(ready):
    assert ready("job", "create", "report", "--every", "1h", "--", "true") == 0
    return ready


def document(cli, *command):
    assert cli(*command, "--json") == 0, cli.err
    return json.loads(cli.out)


@pytest.mark.parametrize("command", ["job list", "job next report", "status"])
def test_active_and_planned_holds_are_named(ready, command):
    assert ready("hold", "project", "default") == ready(*PLAN) == 0
    assert ready(*command.split()) == 0
    assert "hold 1 pauses project `default`" in ready.out + ready.err
    assert "hold 2 will pause job `report` from" in ready.out + ready.err


@pytest.mark.parametrize("hours", [1, 3, 9])
def test_a_plan_is_named_exactly_if_it_covers_the_next_run(ready, hours):
    assert ready("hold", "all", "--from", "2h", "--until", "4h", "--then", "skip") == 0
    is_covered = hours == 3

    for command in (f"create j --every {hours}h -- true", "edit j --tag a", "enable j", "get j"):
        assert ready("job", *command.split()) == 0

        assert ("will pause all jobs" in ready.out + ready.err) == is_covered
        if command == "get j":
            assert ("on hold" in ready.out) == is_covered
        else:
            assert ("next run" in ready.out) != is_covered


def test_a_new_job_promises_no_run_under_a_hold(ready):
    assert ready("hold", "all") == 0
    assert ready("job", "create", "sync", "--every", "1h", "--", "true") == 0
    assert "next run" not in ready.out
    assert "hold 1 pauses all jobs" in ready.err


def test_a_name_releases_only_the_active_hold(ready):
    assert ready(*PLAN) == ready("hold", "job", "report") == 0
    assert ready("hold", "release", "report", "--missed", "skip") == 0
    assert ready("hold", "release", "report", "--missed", "skip") == 5
    assert ready("hold", "release", "--missed", "skip") == 2
    listed = document(ready, "hold", "list")
    assert listed["data"] == []
    assert [plan["target"] for plan in listed["planned"]] == ["report"]


def test_an_ambiguous_name_releases_nothing(ready):
    assert ready("project", "create", "report") == 0
    assert ready("hold", "job", "report") == ready("hold", "project", "report") == 0
    assert ready("hold", "release", "report", "--missed", "skip") == 2
    assert len(document(ready, "hold", "list")["data"]) == 2


def test_only_a_plan_ends_without_a_choice(ready):
    assert ready(*PLAN) == ready("hold", "all") == 0
    assert ready("hold", "release", "1") == 0
    assert ready("hold", "release", "2") == 2
    assert "missing option '--missed'" in ready.err
    status = document(ready, "status")["data"]
    assert status["planned_holds"] == []
    assert len(status["holds"]) == 1


@pytest.mark.parametrize("until", ["3h", "01:00"])
def test_the_end_counts_from_the_start(ready, until):
    plan = document(ready, "hold", "all", "--until", until, "--from", "tomorrow 22:00")["data"]
    length = datetime.fromisoformat(plan["until"]) - datetime.fromisoformat(plan["starts_at"])
    assert length == timedelta(hours=3)


def test_next_runs_are_held_only_inside_the_plan(ready):
    assert ready(*PLAN) == 0
    runs = document(ready, "job", "next", "--until", "6h")["data"]
    assert [run["note"] for run in runs if run["state"] == "held"] == ["planned hold: new disk"] * 2


def test_a_release_shows_its_warnings(ready, monkeypatch):
    async def warnings(*_):
        return ["the job misses a run"]

    monkeypatch.setattr("everbell.usecases.holds.release_warnings", warnings)
    assert ready("hold", "all") == ready("hold", "release", "--missed", "skip") == 0
    assert "note: the job misses a run" in ready.err


def test_a_plan_that_has_begun_without_a_node_is_released_and_not_cancelled(ready, monkeypatch):
    assert ready(*PLAN) == 0
    in_window_us = SystemClock().now_us() + 7200 * 1_000_000
    monkeypatch.setattr(SystemClock, "now_us", lambda _: in_window_us)

    assert ready("hold", "release", "1", "--missed", "skip") == 0

    assert "hold 1 released; missed runs: skip" in ready.err


def test_the_project_tells_namesakes_apart(ready):
    assert ready("project", "create", "shop") == ready("hold", "job", "report") == 0
    assert ready("job", "create", "report", "-p", "shop", "--", "true") == 0
    assert ready("hold", "job", "report", "-p", "shop") == ready("hold", "all") == 0
    release = ("hold", "release", "--missed", "skip", "-p", "shop")

    assert [row["id"] for row in document(ready, "hold", "list", "-p", "shop")["data"]] == [2, 3]
    assert ready(*release, "report") == 0
    assert ready(*release, "report") == ready(*release, "1") == 5
    assert ready(*release) == 2

    assert [row["project"] for row in document(ready, "hold", "list")["data"]] == ["default", None]


@pytest.mark.parametrize("zone", ["UTC", "Asia/Tokyo"])
def test_the_window_is_also_shown_in_another_zone_of_the_job(ready, zone):
    assert ready("job", "edit", "report", "--tz", zone) == 0

    assert ready("hold", "job", "report", "--from", "tomorrow 02:00", "--until", "1h") == 0

    assert ("the job's time zone" in ready.err) == (zone != "UTC")
    assert ("11:00:00 JST until" in ready.err) == (zone != "UTC")


def test_enabling_several_jobs_reads_the_holds_once_and_prints_the_same(ready, monkeypatch):
    assert ready("job", "create", "other", "--every", "1h", "--", "true") == 0
    assert ready("hold", "project", "default") == ready("hold", "job", "report") == 0
    assert ready("hold", "job", "other", "--from", "30m", "--until", "2h", "--then", "skip") == 0
    separately = ""
    for name in ("report", "other"):
        assert ready("job", "enable", name) == 0
        separately += ready.err
    read_holds = AsyncMock(wraps=holds.pausing)
    monkeypatch.setattr(holds, "pausing", read_holds)

    assert ready("job", "enable", "report", "other") == 0

    assert ready.err == separately
    assert read_holds.call_count == 1
