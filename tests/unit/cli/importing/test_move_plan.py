"""The plan of a move: each kind of note once, and no crontab that cron would stop reading."""

import json

import pytest

from everbell.compat.crontab.daemons import MAX_COMMENTS, unread_lines
from everbell.compat.crontab.moved import MARK
from support.machines.fake_machine import MOVE, SPOOL, fake_machine

pytestmark = pytest.mark.requires("root")
PLAN = ("import", "machine", "--dry-run")
STAYING = "* * * * mon-sun date\n"
PIPE = "date | gzip > /tmp/date.gz"
LONG = "/usr/bin/flock -n /tmp/purge.lock /bin/echo purge-sessions"


@pytest.fixture
def machine(cli, cron_root, monkeypatch):
    node = {"roles": ["worker"], "labels": ["user=root"], "state": "up", "drained": ""}
    monkeypatch.setattr("everbell.cli.importing.moving.move.runner_on", lambda *_: node)
    return fake_machine(cli, cron_root, monkeypatch)


def lines_with(text, words):
    return [line for line in text.splitlines() if words in line]


def test_each_kind_of_note_appears_once_with_its_jobs(machine):
    machine.write(
        f"{SPOOL}/root",
        f"# dump\n0 1 * * * {PIPE}\n# up\n@reboot sudo id\n# sync\n0 2 * * * no-such-tool a\n"
        f"0 4 * * 0 {LONG}\n# flag\n@daily test -e /f && id\n",
    )
    machine.write(
        f"{SPOOL}/daemon",
        f"# logs\n0 3 * * * {PIPE}.2\n# warm\n@reboot sudo true\n# push\n@daily no-such-tool b\n",
        "daemon",
    )
    machine.write("etc/cron.d/shop", "# stock\n@daily root cat%input\n")
    for name in ("first", "second"):
        machine.timer(name, "OnCalendar=daily\n[Unit]\nRequiresMountsFor=/var/log")
    plan = machine(*PLAN)
    for words, names in {
        "has a pipe": ("dump", "logs"),
        "sudo can't ask": ("up", "warm"),
        "won't find `no-such-tool`": ("sync", "push"),
        "wait for that mount": ("first", "second"),
        "has a long name": ("purge-sessions",),
        "--on output": (),
    }.items():
        [line] = lines_with(plan, words)
        assert all(name in line for name in names), line
    machine(*PLAN, "--json")
    answer = json.loads(machine.cli.out)
    places = [finding for finding in answer["data"]["findings"] if finding.get("code") == "sudo"]
    assert [finding["line"] for finding in places] == [4, 4]
    assert len(lines_with("\n".join(answer["notes"]), "has a pipe")) == 1


def test_an_import_names_every_pipe_and_what_replaces_the_mail(machine):
    lines = [f"# pipe{number}\n@daily {PIPE}.{number}\n" for number in range(25)]
    file = machine.write("srv/mine", "".join(lines))
    plan = machine("import", "crontab", str(file), "--dry-run")
    [line] = lines_with(plan, "has a pipe")
    assert line.count("`pipe") == 25
    assert "--on output" in plan


def nearly_full_crontab():
    """Return comments and a line that cronie still reads past, until that line is a comment."""
    return "#" * (MAX_COMMENTS - 20) + "\n\n@daily true\n"


@pytest.mark.parametrize(("comment_bytes", "unread"), [(32_767, []), (32_768, [2])])
def test_cronie_counts_the_first_character_of_the_next_line(comment_bytes, unread):
    data = b"#" * (comment_bytes - 1) + b"\n@daily true\n"
    assert unread_lines("cronie", data, system=False) == unread
    assert unread_lines("cronie", data, system=True) == []
    assert unread_lines("debian", data, system=False) == []


def test_a_move_that_would_stop_the_remaining_lines_changes_nothing(machine):
    machine.install("cronie")
    file = machine.write(f"{SPOOL}/root", nearly_full_crontab() + STAYING)
    before = machine.files()
    assert "32,768 bytes" in machine(*PLAN)
    assert machine.cli(*MOVE) != 0
    assert "32,768 bytes" in machine.cli.err
    assert machine.files() == before
    assert machine.jobs() == {}
    file.write_text(STAYING + nearly_full_crontab())
    assert "`crontab -e` will refuse" in machine(*MOVE)
    assert MARK in file.read_text()


def test_lines_that_cronie_never_reached_are_not_imported(machine):
    machine.install("cronie")
    machine.write(f"{SPOOL}/root", "@daily id\n" + "#" * MAX_COMMENTS + "\n@daily true\n")
    assert "cron doesn't run it" in machine(*MOVE)
    assert "true" not in machine.jobs()


def test_the_end_of_a_move_names_the_jobs_without_an_alert(machine):
    machine.write(f"{SPOOL}/root", "# dump\n@daily true\n")
    machine(*MOVE)
    ending = machine.cli.err.partition("done;")[2]
    [line] = lines_with(ending, "warning: no alert reports")
    assert "dump" in line
