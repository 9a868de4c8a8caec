"""Commands that are accepted, but may not do what their user meant, say so."""

import json
import re
import shlex
from pathlib import Path

import pytest

NIGHT = "0 3 * * * dump\n0 4 * * * copy\n0 5 * * * /sbin/shutdown -r now\n"
TOGETHER = "start together"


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


def test_an_import_warns_once_and_never_catches_up_a_reboot(cli):
    Path("night").write_text(NIGHT)

    first = stderr(cli, "import", "crontab", "night")
    policies = [job["misfire"]["policy"] for job in data(cli, "job", "list")]
    again = stderr(cli, "import", "crontab", "night")

    assert first.count(TOGETHER) == 1
    assert sorted(policies) == ["latest", "latest", "skip"]
    assert TOGETHER not in again


@pytest.mark.parametrize(
    ("line", "policy"),
    [
        ("sync; /sbin/reboot", "skip"),
        ("upgrade && sudo systemctl reboot", "skip"),
        ("if test -f /run/reboot-required; then shutdown -r now; fi", "skip"),
        ("sync; last reboot", "latest"),
    ],
)
def test_a_line_that_reboots_after_another_command_is_not_caught_up(cli, line, policy):
    Path("night").write_text(f"0 4 * * * {line}\n")

    said = stderr(cli, "import", "crontab", "night")

    assert data(cli, "job", "list")[0]["misfire"]["policy"] == policy
    assert ("the whole line is skipped" in said) == (policy == "skip")


def test_a_stored_line_that_reboots_keeps_its_policy(cli):
    Path("night").write_text("0 4 * * * sync; /sbin/reboot\n")
    cli("import", "crontab", "night", "--misfire", "latest")

    cli("import", "crontab", "night")

    assert data(cli, "job", "list")[0]["misfire"]["policy"] == "latest"


def test_a_later_import_keeps_the_policy_that_the_advice_has_set(cli):
    Path("night").write_text(NIGHT)
    cli("import", "crontab", "night")

    cli("import", "crontab", "night", "--misfire", "skip")
    cli("import", "crontab", "night")

    assert {job["misfire"]["policy"] for job in data(cli, "job", "list")} == {"skip"}


def test_lines_without_different_times_get_no_warning(cli):
    Path("day").write_text("*/5 * * * * poll\n0 0 * * * dump\n@daily report\n")

    assert TOGETHER not in stderr(cli, "import", "crontab", "day")
