"""Saving a job whose program names EVERBELL_DATE or one of its relatives."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

DAILY = ("--schedule", "@daily")
WITH_DATE = ("--", "sh", "-c", 'echo "$EVERBELL_DATE"')


def recorded(name):
    """Return the variables in a stored job, which keep the previous release from reading it."""
    [path] = Path().rglob("everbell.db")
    with closing(sqlite3.connect(path)) as database:
        stored = [
            json.loads(row[0]) for row in database.execute("SELECT definition FROM definitions")
        ]
    return next(job.get("date_variables", []) for job in stored if job["name"] == name)


@pytest.mark.parametrize(
    ("text", "variables"),
    [
        ('echo "${EVERBELL_DAY_BEFORE:?}"', ["EVERBELL_DAY_BEFORE"]),
        ('echo "$EVERBELL_DATE_X"', []),
    ],
)
def test_a_job_records_the_variables_that_it_names(cli, text, variables):
    assert cli("job", "create", "export", *DAILY, "--", "sh", "-c", text) == 0

    assert recorded("export") == variables


def test_an_edit_and_its_undoing_follow_the_command(cli):
    cli("job", "create", "export", *DAILY, *WITH_DATE)

    assert cli("job", "edit", "export", "--", "true") == 0
    assert recorded("export") == []

    assert cli("job", "restore", "export", "1", "--with-action") == 0, cli.err
    assert recorded("export") == ["EVERBELL_DATE"]


def test_a_deleted_job_comes_back_with_them(cli):
    cli("job", "create", "export", *DAILY, *WITH_DATE)
    cli("job", "delete", "export", "--yes")

    assert cli("job", "undelete", "export") == 0, cli.err

    assert recorded("export") == ["EVERBELL_DATE"]


def test_an_export_brings_them_back(cli):
    cli("job", "create", "export", *DAILY, *WITH_DATE)
    cli("export")
    Path("jobs.toml").write_text(cli.out)
    cli("job", "delete", "export", "--yes")

    assert cli("apply", "-f", "jobs.toml", "--yes") == 0, cli.err

    assert recorded("export") == ["EVERBELL_DATE"]


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (("--env", "EVERBELL_DATE=2026-01-01", "--", "true"), "can't set EVERBELL_DATE"),
        (("--env", "DAY=${run.slot:day_before}", "--", "true"), "variable EVERBELL_DAY_BEFORE"),
        (("--", "echo", "${run.slot:date}"), "variable EVERBELL_DATE"),
        (("--", "printenv", "EVERBELL_PREVIOUS_SLOT"), "must be recurring"),
    ],
)
def test_a_job_that_would_not_get_its_date_is_refused(cli, words, error):
    assert cli("job", "create", "export", *words) != 0

    assert error in cli.err


def test_a_run_cannot_choose_its_slot_with_a_variable(cli):
    cli("job", "create", "export", "--", "true")

    assert cli("job", "run", "export", "--env", "EVERBELL_SLOT=2026-12-22T02:00:00Z") != 0

    assert "can't set EVERBELL_SLOT" in cli.err


def test_a_note_names_a_needed_step_that_does_not_catch_up(cli):
    cli("job", "create", "extract", *DAILY, "--", "true")

    cli("job", "create", "report", *DAILY, "--needs", "extract", *WITH_DATE)

    assert "give it `--misfire all`" in cli.err
