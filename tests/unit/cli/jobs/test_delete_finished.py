"""Which jobs `job delete-finished` deletes."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest


def finish_all_jobs():
    """Leave the one-time jobs without a next slot, as their runs would."""
    with closing(sqlite3.connect("everbell.db")) as db, db:
        db.execute("UPDATE jobs SET next_slot_us = NULL")


@pytest.mark.parametrize("option", ["--project=shop", "--tag=mail", "--search=welcome"])
def test_an_option_spares_the_finished_jobs_that_do_not_match(cli, option):
    cli("project", "create", "shop")
    once = ("--at", "1h", "--", "true")
    assert cli("job", "create", "welcome", "--project", "shop", "--tag", "mail", *once) == 0
    assert cli("job", "create", "other", *once) == 0
    finish_all_jobs()

    assert cli("job", "delete-finished", option, "--yes") == 0

    assert cli("job", "get", "other") == 0
    assert cli("job", "get", "welcome") == 5


def test_a_finished_job_of_a_file_is_not_created_again(cli):
    action = {"kind": "command", "argv": ["true"]}
    job = {"name": "welcome", "schedule": "@daily", "repeat": False, "action": action}
    Path("jobs.json").write_text(json.dumps({"owner": "shop", "jobs": [job]}))
    assert cli("apply", "-f", "jobs.json") == 0
    finish_all_jobs()

    cli("job", "delete-finished", "--yes")

    assert cli("apply", "-f", "jobs.json", "--plan") == 0
