"""Holds by name, holds in the output about jobs, and planned holds.

Each test starts with the hourly job `report` in the project `default`. A hold with `--from` is a
plan: it starts later. Holds and plans get the ids 1, 2 and so on, in the order of their creation.
"""

import json
from datetime import datetime, timedelta
from unittest.mock import AsyncMock

import pytest

from everbell.cli.messages import EXIT_NOT_FOUND, EXIT_USAGE
from everbell.domain.questions import Doubt
from everbell.system import SystemClock
from everbell.usecases import holds
from support.callers.keyboard import type_on_terminal

pytestmark = pytest.mark.slow
HOUR_US = 3600 * 1_000_000
PLAN_GLOBAL_HOLD = ("hold", "all", "--from", "2h", "--until", "4h", "--then", "skip")


@pytest.fixture
def cli(cli):
    assert cli("job", "create", "report", "--every", "1h", "--", "true") == 0
    return cli


def document(cli, *command):
    assert cli(*command, "--json") == 0, cli.err
    return json.loads(cli.out)


def active_holds(cli, *options):
    return document(cli, "hold", "list", *options)["data"]


def plan_hold_of_report(cli):
    """Plan a hold that starts in 90 minutes, and lasts for two hours."""
    window = ("--until", "2h", "--from", "90m")
    assert cli("hold", "job", "report", *window, "--reason", "new disk") == 0


def release(cli, *words):
    """Release a hold, skip its missed runs, and return the exit code."""
    return cli("hold", "release", *words, "--missed", "skip")


@pytest.mark.parametrize("command", ["job list", "job next report", "status"])
def test_active_and_planned_holds_are_named(cli, command):
    assert cli("hold", "project", "default") == 0
    plan_hold_of_report(cli)

    assert cli(*command.split()) == 0

    assert "hold 1 pauses project `default`" in cli.out + cli.err
    assert "hold 2 will pause job `report` from" in cli.out + cli.err


def test_a_plan_that_covers_the_next_run_is_named_instead_of_that_run(cli):
    assert cli(*PLAN_GLOBAL_HOLD) == 0

    for command in ("create j --every 3h -- true", "edit j --tag a", "enable j"):
        assert cli("job", *command.split()) == 0
        assert "will pause all jobs" in cli.out + cli.err, command
        assert "next run" not in cli.out, command

    assert cli("job", "get", "j") == 0
    assert "will pause all jobs" in cli.out + cli.err
    assert "on hold" in cli.out


@pytest.mark.parametrize("every", ["1h", "9h"], ids=["run before the plan", "run after the plan"])
def test_a_plan_that_does_not_cover_the_next_run_is_not_named(cli, every):
    assert cli(*PLAN_GLOBAL_HOLD) == 0

    for command in (f"create j --every {every} -- true", "edit j --tag a", "enable j"):
        assert cli("job", *command.split()) == 0
        assert "will pause all jobs" not in cli.out + cli.err, command
        assert "next run" in cli.out, command

    assert cli("job", "get", "j") == 0
    assert "will pause all jobs" not in cli.out + cli.err
    assert "on hold" not in cli.out


def test_a_new_job_promises_no_run_under_a_hold(cli):
    assert cli("hold", "all") == 0

    assert cli("job", "create", "sync", "--every", "1h", "--", "true") == 0

    assert "next run" not in cli.out
    assert "hold 1 pauses all jobs" in cli.err


def test_a_name_releases_only_the_active_hold(cli):
    plan_hold_of_report(cli)
    assert cli("hold", "job", "report") == 0

    assert release(cli, "report") == 0

    # Only the plan is left. Neither the job's name nor a release without a name selects it.
    assert release(cli, "report") == EXIT_NOT_FOUND
    assert release(cli) == EXIT_USAGE
    listed = document(cli, "hold", "list")
    planned_targets = [plan["target"] for plan in listed["planned"]]
    assert listed["data"] == []
    assert planned_targets == ["report"]


def test_an_ambiguous_name_releases_nothing(cli):
    assert cli("project", "create", "report") == 0
    assert cli("hold", "job", "report") == 0
    assert cli("hold", "project", "report") == 0

    assert release(cli, "report") == EXIT_USAGE

    assert len(active_holds(cli)) == 2


def test_a_release_without_a_choice_follows_the_policies_of_the_jobs(cli):
    assert cli("hold", "all") == 0
    advice = cli.err.partition("release it with: everbell ")[2]

    assert cli(*advice.split()) == 0

    assert "missed runs: auto" in cli.err
    assert document(cli, "hold", "list")["data"] == []


@pytest.mark.parametrize("until", ["3h", "01:00"])
def test_the_end_counts_from_the_start(cli, until):
    plan = document(cli, "hold", "all", "--until", until, "--from", "tomorrow 22:00")["data"]

    length = datetime.fromisoformat(plan["until"]) - datetime.fromisoformat(plan["starts_at"])
    assert length == timedelta(hours=3)


def test_next_runs_are_held_only_inside_the_plan(cli):
    plan_hold_of_report(cli)  # it covers the runs in two and in three hours

    runs = document(cli, "job", "next", "--until", "6h")["data"]

    notes_of_held_runs = [run["note"] for run in runs if run["state"] == "held"]
    assert notes_of_held_runs == ["planned hold: new disk", "planned hold: new disk"]


@pytest.mark.parametrize(("answer", "is_held"), [("n", False), ("y", True)])
def test_a_hold_that_will_skip_runs_asks_on_a_terminal(cli, monkeypatch, answer, is_held):
    assert cli("job", "create", "bill", "--cron", "0 3 * * *", "--", "true") == 0
    type_on_terminal(monkeypatch, f"{answer}\n")

    cli("hold", "job", "bill", "--until", "3d", "--then", "skip")

    assert cli.err.count("will skip runs") == 1
    assert bool(document(cli, "hold", "list")["data"]) == is_held


def test_a_release_shows_its_warnings(cli, monkeypatch):
    async def warnings(*_):
        return [Doubt("misses", "the job misses a run")]

    monkeypatch.setattr("everbell.usecases.holds.release_doubts", warnings)
    assert cli("hold", "all") == 0

    assert release(cli) == 0

    assert "note: the job misses a run" in cli.err


def test_a_plan_that_has_begun_without_a_node_is_released_and_not_cancelled(cli, monkeypatch):
    plan_hold_of_report(cli)
    in_window_us = SystemClock().now_us() + 2 * HOUR_US
    monkeypatch.setattr(SystemClock, "now_us", lambda _: in_window_us)

    assert release(cli, "1") == 0

    assert "hold 1 released; missed runs: skip" in cli.err


def test_the_option_project_selects_among_holds_of_jobs_with_the_same_name(cli):
    assert cli("project", "create", "shop") == 0
    assert cli("hold", "job", "report") == 0
    assert cli("job", "create", "report", "-p", "shop", "--", "true") == 0
    assert cli("hold", "job", "report", "-p", "shop") == 0
    assert cli("hold", "all") == 0
    hold_in_default, hold_in_shop, global_hold = 1, 2, 3

    # The project's list has the holds that affect it.
    listed_ids = [hold["id"] for hold in active_holds(cli, "-p", "shop")]
    assert listed_ids == [hold_in_shop, global_hold]

    # The name releases the hold in that project.
    assert release(cli, "report", "-p", "shop") == 0

    # The other two holds can't be released from there: by name, by id, or without an argument.
    assert release(cli, "report", "-p", "shop") == EXIT_NOT_FOUND
    assert release(cli, str(hold_in_default), "-p", "shop") == EXIT_NOT_FOUND
    assert release(cli, "-p", "shop") == EXIT_USAGE
    projects_of_holds = [hold["project"] for hold in active_holds(cli)]
    assert projects_of_holds == ["default", None]


@pytest.mark.parametrize(("job_zone", "is_shown"), [("UTC", False), ("Asia/Tokyo", True)])
def test_the_window_is_also_shown_in_another_zone_of_the_job(cli, job_zone, is_shown):
    assert cli("job", "edit", "report", "--tz", job_zone) == 0

    assert cli("hold", "job", "report", "--from", "tomorrow 02:00", "--until", "1h") == 0

    assert ("the job's time zone" in cli.err) == is_shown
    assert ("11:00:00 JST until" in cli.err) == is_shown  # 02:00 UTC


def test_enabling_several_jobs_reads_the_holds_once_and_prints_the_same(cli, monkeypatch):
    assert cli("job", "create", "other", "--every", "1h", "--", "true") == 0
    assert cli("hold", "project", "default") == 0
    assert cli("hold", "job", "report") == 0
    assert cli("hold", "job", "other", "--from", "30m", "--until", "2h", "--then", "skip") == 0
    printed_separately = ""
    for name in ("report", "other"):
        assert cli("job", "enable", name) == 0
        printed_separately += cli.err
    read_holds = AsyncMock(wraps=holds.pausing)
    monkeypatch.setattr(holds, "pausing", read_holds)

    assert cli("job", "enable", "report", "other") == 0

    assert cli.err == printed_separately
    assert read_holds.call_count == 1
