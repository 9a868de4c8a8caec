"""What is accepted, but probably not meant, gets one note, and the advice in that note works."""

import json
import re
import shlex
from pathlib import Path

import pytest

PAYDAY = "the 15th and last business day of every month at 9am"
START = "2090-01-09T09:00:00Z"
PLAIN = {"name": "a", "schedule": "0 9 * * *", "action": {"kind": "command", "argv": ["true"]}}
TRAPS = {
    "one interval after": {"schedule": "@every 168h", "start_at": START},
    "not a date": {"schedule": PAYDAY},
    "no summer time": {"timezone": "EST"},
    "dash": {"action": {"kind": "script", "text": "a &> log\nb &>> log"}},
    "3 times in each matching minute": {"schedule": "*/20 * * * * *"},
}


def notes(cli, command, words):
    assert cli(*shlex.split(command)) == 0, cli.err
    return [line for line in cli.err.splitlines() if words in line]


def quoted(note):
    return re.findall("`([^`]+)`", note)


def stored(cli):
    assert cli("job", "get", "a", "-o", "json") == 0
    answer = json.loads(cli.out)
    return answer.get("data", answer)


def apply(cli, fields, words):
    """Apply an export, whose schedules are stored as they are, and return its notes."""
    Path("jobs.json").write_text(json.dumps({"format_version": 1, "jobs": [PLAIN | fields]}))
    return notes(cli, "apply -f jobs.json", words)


@pytest.mark.parametrize("is_edit", [False, True])
@pytest.mark.parametrize("words", TRAPS)
def test_only_the_change_that_adds_a_trap_gets_its_note(cli, words, is_edit):
    if is_edit:
        assert apply(cli, {}, words) == []

    assert len(apply(cli, TRAPS[words], words)) == 1
    assert apply(cli, TRAPS[words] | {"jitter": 1}, words) == []


@pytest.mark.parametrize(
    "options",
    [
        "--every 1w --start-at 2020-01-01 -- true",
        f"--every 1w --start-at {START} --anchor-at {START} -- true",
        f"--schedule '0 9 * * *' --start-at {START} -- true",
        "--every 1h --tz EST -- true",
        "--schedule 'the 1st and last working day of the month at 9am' -- true",
        "--every 1h -- echo --every 2h",
        "-- bash -c 'a &> /var/log/a'",
        "-- sh -c 'echo \"&>\"'",
    ],
)
def test_similar_jobs_get_no_note(cli, options):
    assert notes(cli, f"job create a {options}", "warning:") == []
    assert not any(words in cli.err for words in TRAPS)


def test_the_advised_anchor_gives_a_run_at_the_start(cli):
    [note] = apply(cli, {"schedule": "@every 36h", "start_at": START}, "anchor")
    assert stored(cli)["next_run"] == "2090-01-10T21:00:00Z"

    assert notes(cli, f"job edit a {quoted(note)[-1]}", "one interval after") == []

    assert stored(cli)["next_run"] == START


@pytest.mark.parametrize(
    ("text", "count"),
    [("abc\n\n", 1), ("abc\r\n\r\n", 1), ("\nabc", 1), ("abc\r\n", 0), ("abc\ndef\n\n", 0)],
)
def test_a_token_with_a_blank_line_gets_a_warning(cli, text, count):
    Path("token").write_bytes(text.encode())

    assert len(notes(cli, "secret set T --file token", "blank line")) == count
    assert len(notes(cli, "secret rotate T --file token", "blank line")) == count


@pytest.mark.parametrize(
    "options",
    ["", "--prefix p --timeout 1h --delivery at-least-once --no-take-over"],
)
def test_the_advised_dry_run_reads_the_crontab_as_the_import_did(cli, options):
    Path("my tab").write_text("0 3 * * * root true\n")
    command = f"import crontab 'my tab' --system --as-node {options}"
    [advice] = notes(cli, command, "lists the differences")

    assert cli(*shlex.split(quoted(advice)[0])[1:]) == 0

    assert "1 unchanged" in cli.out + cli.err


def test_the_advised_zone_has_summer_time(cli):
    fields = {"schedule": "0 9 * * *", "timezone": "EST", "start_at": "2090-07-01"}
    [note] = apply(cli, fields, "summer")
    assert stored(cli)["next_run"] == "2090-07-01T14:00:00Z"

    assert notes(cli, f"job edit a --tz {quoted(note)[-1]}", "summer") == []

    assert stored(cli)["next_run"] == "2090-07-01T13:00:00Z"


def test_both_readings_of_a_payday_can_be_written_as_advised(cli):
    create = f"job create a --schedule '{PAYDAY}' --start-at {START} -- true"
    [note] = notes(cli, create, "not a date")
    *_, confirmed, dates, option = quoted(note)
    counted = PAYDAY.replace("15th", confirmed)
    dated = PAYDAY.replace("15th and last business day", dates)

    assert notes(cli, f"job edit a --schedule '{counted}'", "not a date") == []
    assert stored(cli)["next_run"] == "2090-01-20T09:00:00Z"
    assert notes(cli, f"job edit a --schedule '{dated}' {option}", "not a date") == []
    assert stored(cli)["next_run"] == "2090-01-13T09:00:00Z"  # the 15th is a Sunday


@pytest.mark.parametrize(
    ("option", "first", "last"),
    [("--schedule", "@daily", "@weekly"), ("--every", "1h", "2h"), ("--at", "2091-01-01", START)],
)
def test_a_repeated_option_creates_no_job(cli, option, first, last):
    assert cli("job", "create", "a", option, first, f"{option}={last}", "--", "true") == 2

    assert option in cli.err
    assert cli("job", "get", "a") == 5


def test_repeated_schedules_can_be_joined_as_advised(cli):
    assert cli("job", "create", "a", "--schedule", "0 8 * * 2", "--schedule", "0 10 * * 6") == 2
    advised = quoted(cli.err)[-1]

    assert notes(cli, f"job create a {advised} --start-at {START} true", "warning:") == []

    assert stored(cli)["schedule"] == "0 8 * * 2; 0 10 * * 6"
    assert stored(cli)["next_run"] == "2090-01-10T08:00:00Z"


@pytest.mark.parametrize("options", ["", "--dry-run"])
@pytest.mark.parametrize(
    ("text", "words", "count"),
    [
        ("0 3 * * * false &> /dev/null", "dash", 1),
        ("0 3 * * * cat &> /dev/null %input", "dash", 1),
        ("SHELL=/bin/bash\n0 3 * * * cat &> /dev/null %input", "dash", 0),
        ("CRON_TZ=EST\n0 3 * * * true", "no summer time", 1),
    ],
)
def test_an_import_gives_each_note_once(cli, text, words, count, options):
    Path("tab").write_text(f"{text}\n")

    assert len(notes(cli, f"import crontab tab {options}", words)) == count


def test_a_manual_run_with_two_times_is_refused(cli):
    assert cli("job", "create", "a", "--", "true") == 0

    assert cli("job", "run", "a", "--at", "1h", "--at", "2h") == 2

    assert "--at is given 2 times" in cli.err
