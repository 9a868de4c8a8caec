"""Values that no option can use get an error that names the option, and change nothing."""

import os
from pathlib import Path

import pytest

NOT_UTF8 = os.fsdecode(b"caf\xe9")
LONG_AGO = "99999999999999d ago"
FAR_AHEAD = "in 99999999999999d"


@pytest.fixture
def cli(cli):
    """The command line, with the daily job `backup`."""
    cli("job", "create", "backup", "--schedule", "0 3 * * *", "--", "true")
    return cli


@pytest.mark.parametrize(
    ("command", "label"),
    [
        ("job run backup --at 2h --key", "--key"),
        ("hold job backup --reason", "--reason"),
        ("audit --who", "--who"),
        ("job edit backup --tag", "--tag"),
        ("job list -p", "--project"),
        ("job get", "the argument JOB"),
    ],
)
def test_text_that_is_not_utf8_is_refused(cli, command, label):
    assert cli(*command.split(), NOT_UTF8) == 2
    assert f"error: {label} is not valid UTF-8" in cli.err


def test_the_name_of_a_file_may_have_any_encoding(cli):
    Path(NOT_UTF8).write_text("{}")

    assert (
        cli("job", "create", "post", "--http", "http://localhost/", "--body", f"@{NOT_UTF8}") == 0
    )


@pytest.mark.parametrize("time", [LONG_AGO, FAR_AHEAD])
@pytest.mark.parametrize(
    "command",
    [
        "backfill backup --from",
        "backfill backup --from 2d --to",
        "hold job backup --until",
        "run mark-done --job backup --slot",
        "run list --since",
        "why backup --at",
    ],
)
def test_a_time_outside_the_calendar_is_refused(cli, command, time):
    option = command.split()[-1]

    assert cli(*command.split(), time) == 2
    assert option in cli.err
    assert "is too far from now" in cli.err


def test_an_end_on_the_last_day_of_the_calendar_leaves_the_job_readable(cli):
    cli("job", "edit", "backup", "--end-at", "9999-12-31T23:59-12:00")

    assert cli("job", "get", "backup") == 0


def test_a_named_pipe_among_job_files_is_refused(cli):
    Path("jobs").mkdir()
    os.mkfifo("jobs/pipe.yaml")

    assert cli("apply", "-f", "jobs") == 2
    assert "jobs/pipe.yaml is not a regular file" in cli.err
