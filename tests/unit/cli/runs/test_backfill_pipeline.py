"""`everbell backfill` with several jobs. No node is up, so the runs stay queued."""

import json
import re
import shlex
from datetime import UTC, datetime, timedelta

import pytest

from everbell.cli.messages import EXIT_USAGE


@pytest.fixture
def day(cli):
    """Create `extract`, `transform` and `report`, and return the options for one past day."""
    daily = ("--cron", "0 2 * * *", "--tz", "UTC")
    assert cli("job", "create", "extract", *daily, "--", "true") == 0
    assert cli("job", "create", "transform", *daily, "--needs", "extract", "--", "true") == 0
    assert cli("job", "create", "report", *daily, "--needs", "transform", "--", "true") == 0
    date = (datetime.now(UTC) - timedelta(days=3)).date().isoformat()
    return "--from", date, "--to", date


def jobs_in(cli, state):
    assert cli("run", "list", "--state", state, "--json") == 0
    return sorted(run["job"] for run in json.loads(cli.out)["data"])


@pytest.mark.parametrize(
    ("include", "queued"),
    [
        (["--include", "upstream"], ["extract", "transform"]),
        (["--include", "downstream"], ["report", "transform"]),
        (["--include", "upstream,downstream"], ["extract", "report", "transform"]),
        (["--include", "upstream", "--include", "downstream"], ["extract", "report", "transform"]),
    ],
)
def test_include_chooses_the_steps(cli, day, include, queued):
    assert cli("backfill", "transform", *day, *include, "--yes") == 0

    assert jobs_in(cli, "queued") == queued


def test_the_plan_names_each_job_and_starts_nothing(cli, day):
    assert cli("backfill", "report", *day, "--include", "upstream") == EXIT_USAGE

    assert [line.split()[0] for line in cli.out.splitlines()[1:]] == [
        "extract",
        "transform",
        "report",
    ]
    assert jobs_in(cli, "queued") == []


def test_the_note_about_an_unmet_need_completes_the_backfill(cli, day):
    assert cli("backfill", "report", *day, "--yes") == 0
    advised = cli.err.partition("include `")[2].partition("`")[0]

    assert cli("backfill", "report", *day, "--include", advised, "--yes") == 0

    assert jobs_in(cli, "queued") == ["extract", "report", "transform"]


def test_the_note_about_a_retry_of_a_success_repeats_its_pipeline(cli, day):
    assert cli("backfill", "report", *day, "--include", "upstream", "--yes", "--json") == 0
    run_ids = [slot["run"]["id"] for slot in json.loads(cli.out)["data"]["slots"]]
    for run_id in run_ids:
        assert cli("run", "cancel", run_id) == 0
        assert cli("run", "mark-done", run_id) == 0
    assert cli("run", "retry", run_ids[0], "--downstream", "--yes") == 0
    advised = re.search(r"`everbell (backfill .*?)`", cli.err, re.DOTALL)[1]

    assert cli(*shlex.split(advised), "--yes") == 0

    assert jobs_in(cli, "queued") == ["extract", "report", "transform"]


def test_cancel_ends_the_runs_of_all_steps(cli, day):
    assert cli("backfill", "report", *day, "--include", "upstream", "--yes") == 0

    assert cli("backfill", "transform", "--cancel", "--yes") == 0

    assert jobs_in(cli, "queued") == []


@pytest.mark.parametrize("words", [["--dry-run"], [], ["--from", "2d ago", "--yes"]])
def test_cancel_changes_nothing_without_a_yes_or_with_a_range(cli, day, words):
    assert cli("backfill", "report", *day, "--include", "upstream", "--yes") == 0

    cli("backfill", "report", "--cancel", *words)

    assert jobs_in(cli, "queued") == ["extract", "report", "transform"]


def test_the_refusal_for_a_new_interval_job_names_the_option_that_gives_it_past_slots(cli):
    assert cli("job", "create", "load", "--every", "24h", "--", "true") == 0
    assert cli("backfill", "load", "--from", "3d ago", "--yes") != 0
    option = re.search(r"`(--[a-z-]+)`", cli.err)[1]
    start = (datetime.now(UTC) - timedelta(days=2, hours=12)).isoformat()

    assert cli("job", "edit", "load", option, start, "--yes") == 0
    assert cli("backfill", "load", "--from", "3d ago", "--yes") == 0

    assert jobs_in(cli, "queued") == ["load"] * 3


def test_the_note_about_a_hold_releases_it(cli, day):
    assert cli("hold", "job", "extract") == 0
    assert cli("backfill", "extract", *day, "--yes") == 0
    advised = re.search(r"`everbell (hold.*?)`", cli.err, re.DOTALL)[1]

    assert cli(*advised.split()) == 0

    assert cli("hold", "list", "--json") == 0
    assert json.loads(cli.out)["data"] == []
