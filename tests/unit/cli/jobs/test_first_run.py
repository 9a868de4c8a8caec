"""`starting` and `--run-now` choose a job's first run. Each piece of advice is typed as printed."""

import json
import re

import pytest

from everbell.cli.jobs import job_options
from everbell.client.errors import Unreachable
from support.schedules.month_days import FIRST_RUNS, START

INTERVAL = "every 30 hours starting 2090-03-27 09:00"


def create(cli, schedule, *options, name="a"):
    return cli("job", "create", name, "--schedule", schedule, *options, "--", "true")


def data(cli, *words):
    assert cli(*words, "--json") == 0, cli.err
    return json.loads(cli.out)["data"]


def next_run(cli, name="a"):
    return data(cli, "job", "get", name)["next_run"]


def quoted_after(marker, text):
    return re.findall("`(.*?)`", text.partition(marker)[2])


@pytest.mark.parametrize(("schedule", "first_run"), FIRST_RUNS.items())
def test_a_needing_job_copies_each_form(cli, schedule, first_run):
    create(cli, schedule, "--start-at", START)

    assert cli("job", "create", "b", "--needs", "a", "--start-at", START, "--", "true") == 0

    assert next_run(cli, "b") == f"{first_run}:00Z"


@pytest.mark.parametrize(("schedule", "first_run"), FIRST_RUNS.items())
def test_a_file_with_each_form_is_applied_once(cli, tmp_path, schedule, first_run):
    create(cli, schedule, "--start-at", START)
    cli("export")
    stored = schedule.replace("27 09", "27T09")
    assert stored in cli.out
    (tmp_path / "jobs.toml").write_text(cli.out.replace(stored, schedule))
    assert cli("apply", "-f", "jobs.toml") == 0, cli.err
    version = data(cli, "job", "get", "a")["version"]

    assert cli("apply", "-f", "jobs.toml") == 0, cli.err

    assert data(cli, "job", "get", "a")["version"] == version
    assert next_run(cli) == f"{first_run}:00Z"


def test_a_new_interval_keeps_the_first_run(cli):
    create(cli, INTERVAL)

    cli("job", "edit", "a", "--every", "7h")

    assert next_run(cli) == "2090-03-27T09:00:00Z"


@pytest.mark.parametrize("edit", [("--tz", "Asia/Tokyo"), ("--schedule", "every 30 hours")])
def test_an_edit_that_moves_an_interval_says_how_to_move_it_back(cli, edit):
    create(cli, INTERVAL)
    cli("job", "edit", "a", *edit)
    advised = quoted_after("to count as before", cli.err)[0]

    cli("job", "edit", "a", "--schedule", advised)

    assert next_run(cli) == "2090-03-27T09:00:00Z"


@pytest.mark.parametrize(
    "period", ["monthly", "weekly", "yearly", "@monthly", "every 4 months", "every month"]
)
def test_the_advice_for_a_period_with_a_start_runs_on_that_day(cli, period):
    assert create(cli, f"{period} starting 2090-03-15") == 2
    advised, start, option = quoted_after("hint: ", cli.err)

    create(cli, advised, option, start)

    assert next_run(cli) == "2090-03-15T00:00:00Z"


def test_the_advice_for_a_missing_date_leaves_the_date_open(cli):
    assert create(cli, "every 7 months on the 1st at 00:00") == 2
    [advised] = quoted_after("hint: ", cli.err)

    create(cli, advised.replace("YYYY-MM", "2090-05"))

    assert next_run(cli) == "2090-05-01T00:00:00Z"


def test_an_anchor_is_refused_beside_starting(cli):
    assert create(cli, INTERVAL, "--anchor-at", "2090-01-01") == 2
    assert "can't also have an anchor" in cli.err


def test_an_interval_that_is_joined_with_and_is_told_about_parts(cli):
    assert create(cli, "every 90 minutes and every Sunday at 9am") == 2
    assert "with `;` instead of `and`" in cli.err


@pytest.mark.parametrize(
    ("months", "has_note"), [("*/7", True), ("11/4", True), ("2/3", False), ("4-12/2", False)]
)
def test_a_month_step_that_starts_again_gets_a_note(cli, months, has_note):
    create(cli, f"0 0 1 {months} *")

    assert ("starts again each year" in cli.err) == has_note


def test_a_disabled_job_with_run_now_is_not_created(cli):
    assert create(cli, "@daily", "--run-now", "--disabled") == 2
    assert data(cli, "job", "list") == []


def test_a_failed_request_for_the_run_names_the_command_that_repeats_it(cli, monkeypatch):
    connect = job_options.connect

    def connect_without_runs(*arguments, **options):
        api = connect(*arguments, **options)
        call = api.call

        def refuse_runs(operation, *path, **request):
            if operation == "jobs_run":
                raise Unreachable("the server has stopped")
            return call(operation, *path, **request)

        monkeypatch.setattr(api, "call", refuse_runs)
        return api

    monkeypatch.setattr(job_options, "connect", connect_without_runs)
    assert create(cli, "@daily", "--run-now") != 0
    command = quoted_after("the job was created", cli.err)[0]

    assert cli(*command.split()[1:]) == 0

    assert len(data(cli, "run", "list")) == 1


def test_a_typo_before_starting_is_named(cli):
    assert create(cli, "every 2 weeks on Mondy at 07:00 starting 2090-02-01") != 0

    assert "mondy" in cli.err.splitlines()[0].lower()


def test_a_new_start_says_that_the_months_count_from_starting(cli):
    create(cli, "every 3 months on the 15th at 07:00 starting 2090-02-01")

    cli("job", "edit", "a", "--start-at", "2090-03-01")

    assert "still count from `starting`" in cli.err
