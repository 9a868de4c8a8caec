"""The plan of a move: each kind of note once, and no crontab that cron would stop reading.

A move turns crontab lines into jobs, and comments the lines out. A comment above a line names its
job. cronie stops reading a user's crontab after 32,768 bytes of comments in a row (MAX_COMMENTS).
`machine(...)` runs a command, asserts that it succeeds, and returns its output.
"""

import json

import pytest

from everbell.cli.messages import EXIT_OK
from everbell.compat.crontab.daemons import MAX_COMMENTS, unread_lines
from everbell.compat.crontab.moved import MARK
from support.machines.fake_machine import MOVE, SPOOL, fake_machine

pytestmark = pytest.mark.requires("root")
PLAN = ("import", "machine", "--dry-run")
PIPE = "date | gzip > /tmp/date.gz"
SUDO_LINE = 4
"""The number of the line with `sudo`, in both of these crontabs."""
ROOT_CRONTAB = f"""\
# pipe1
0 1 * * * {PIPE}
# sudo1
@reboot sudo id
# missing1
0 2 * * * no-such-tool a
0 4 * * 0 /usr/bin/flock -n /tmp/purge.lock /bin/echo purge-sessions
# flag
@daily test -e /f && id
"""
DAEMON_CRONTAB = f"""\
# pipe2
0 3 * * * {PIPE}.2
# sudo2
@reboot sudo true
# missing2
@daily no-such-tool b
"""
NEARLY_TOO_MANY_COMMENTS = "#" * (MAX_COMMENTS - 20) + "\n\n@daily true\n"
"""cronie still reads past this text, until a move turns its last line into a comment."""
STAYING_LINE = "* * * * mon-sun date\n"
"""A move leaves this line in the crontab, because cron may read `mon-sun` as no day at all."""


@pytest.fixture
def machine(cli, cron_root, monkeypatch):
    node = {"roles": ["worker"], "labels": ["user=root"], "state": "up", "drained": ""}
    monkeypatch.setattr("everbell.cli.importing.moving.move.runner_on", lambda *_: node)
    return fake_machine(cli, cron_root, monkeypatch)


@pytest.fixture
def repeated_problems(machine):
    """Two pipes, two uses of sudo, two missing programs, and two timers that need a mount."""
    machine.write(f"{SPOOL}/root", ROOT_CRONTAB)
    machine.write(f"{SPOOL}/daemon", DAEMON_CRONTAB, "daemon")
    machine.write("etc/cron.d/shop", "# stock\n@daily root cat%input\n")
    for name in ("mount1", "mount2"):
        machine.timer(name, "OnCalendar=daily\n[Unit]\nRequiresMountsFor=/var/log")


def only_line_with(text, words):
    lines = [line for line in text.splitlines() if words in line]
    assert len(lines) == 1, f"expected one line with {words!r} in:\n{text}"
    return lines[0]


def assert_one_note(text, words, *, naming=()):
    """Assert that exactly one line has these words, and that it names these jobs."""
    line = only_line_with(text, words)
    for name in naming:
        assert name in line


def test_each_kind_of_note_appears_once_with_its_jobs(machine, repeated_problems):
    plan = machine(*PLAN)

    assert_one_note(plan, "sudo can't ask", naming=["sudo1", "sudo2"])
    assert_one_note(plan, "won't find `no-such-tool`", naming=["missing1", "missing2"])
    assert_one_note(plan, "wait for that mount", naming=["mount1", "mount2"])
    assert_one_note(plan, "--on output")  # the alert that replaces cron's mails


def test_json_has_a_finding_for_each_line(machine, repeated_problems):
    machine(*PLAN, "--json")

    answer = json.loads(machine.cli.out)
    findings = answer["data"]["findings"]
    sudo_lines = [finding["line"] for finding in findings if finding.get("code") == "sudo"]
    assert sudo_lines == [SUDO_LINE, SUDO_LINE]
    assert sum("has a pipe" in note for note in answer["notes"]) == 2


def test_an_import_names_every_pipe_and_what_replaces_the_mail(machine):
    lines = [f"# pipe{number}\n@daily {PIPE}.{number}\n" for number in range(25)]
    file = machine.write("srv/mine", "".join(lines))

    plan = machine("import", "crontab", str(file), "--dry-run")

    assert plan.count("fix it with `everbell job edit pipe") == 25
    assert "--on output" in plan


@pytest.mark.parametrize(("comment_bytes", "unread_line_numbers"), [(32_767, []), (32_768, [2])])
def test_cronie_counts_the_first_character_of_the_next_line(comment_bytes, unread_line_numbers):
    data = b"#" * (comment_bytes - 1) + b"\n@daily true\n"

    assert unread_lines("cronie", data, system=False) == unread_line_numbers
    assert unread_lines("cronie", data, system=True) == []
    assert unread_lines("debian", data, system=False) == []


def test_a_move_that_would_stop_the_remaining_lines_changes_nothing(machine):
    machine.install("cronie")
    machine.write(f"{SPOOL}/root", NEARLY_TOO_MANY_COMMENTS + STAYING_LINE)
    before = machine.files()

    plan = machine(*PLAN)
    move_exit_code = machine.cli(*MOVE)

    assert "32,768 bytes" in plan
    assert move_exit_code != EXIT_OK
    assert "32,768 bytes" in machine.cli.err
    assert machine.files() == before
    assert machine.jobs() == {}


def test_a_move_only_warns_if_the_remaining_lines_come_before_the_comments(machine):
    machine.install("cronie")
    file = machine.write(f"{SPOOL}/root", STAYING_LINE + NEARLY_TOO_MANY_COMMENTS)

    output = machine(*MOVE)

    assert "`crontab -e` will refuse" in output
    assert MARK in file.read_text(), "the other line is moved"


def test_lines_that_cronie_never_reached_are_not_imported(machine):
    machine.install("cronie")
    machine.write(f"{SPOOL}/root", "@daily id\n" + "#" * MAX_COMMENTS + "\n@daily true\n")

    output = machine(*MOVE)

    assert "cron doesn't run it" in output
    assert "true" not in machine.jobs()


def test_the_end_of_a_move_names_the_jobs_without_an_alert(machine):
    machine.write(f"{SPOOL}/root", "# dump\n@daily true\n")

    machine(*MOVE)

    _, _, ending = machine.cli.err.partition("done;")
    assert_one_note(ending, "warning: no alert reports", naming=["dump"])
