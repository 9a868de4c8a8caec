"""Commands that are accepted, but may not do what their user meant, say so."""

import json
import re
import shlex

import pytest


def stderr(cli, *words, code=0):
    assert cli(*words) == code, cli.err
    return cli.err


def data(cli, *words):
    assert cli(*words, "--json") == 0, cli.err
    return json.loads(cli.out)["data"]


def test_the_advice_after_at_keeps_a_nightly_job(cli):
    cli("job", "create", "backup", "--schedule", "0 3 * * *", "--", "true")

    said = stderr(cli, "job", "edit", "backup", "--at", "02:00", code=2)
    [advice] = re.findall(r"`everbell (job edit [^`]+)`", said)
    cli(*shlex.split(advice))

    assert data(cli, "job", "get", "backup")["schedule"] == "daily at 02:00"


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ("--at 04:00", 0),
        ("--at 04:00 --repeat", 0),
        ("--every day --at 04:00", 2),
    ],
)
def test_each_route_to_a_single_run_offers_the_daily_schedule(cli, options, code):
    said = stderr(cli, "job", "create", "backup", *options.split(), "--", "true", code=code)

    assert '--schedule "daily at 04:00"' in said


def test_a_date_gets_no_note(cli):
    assert "once" not in stderr(cli, "job", "create", "a", "--at", "tomorrow 09:00", "--", "true")


def test_a_schedule_after_the_command_is_named(cli):
    said = stderr(cli, "job", "create", "backup", "--", "true", "--schedule", "@daily")

    assert "--schedule comes after `--`" in said
