"""What commands say about traps: pipes, pings, time zones and a disk that fills up."""

from types import SimpleNamespace

import pytest

pytestmark = pytest.mark.usefixtures("ready")  # `cli` runs in an initialized directory


@pytest.mark.parametrize(
    ("trap", "safe", "advice"),
    [
        ("-- sh -c a|b", "-- bash -o pipefail -c a|b", "bash -o pipefail"),
        ("--external --every 3m", "--external --cron @hourly", "not from its last ping"),
    ],
)
def test_only_a_new_job_with_a_trap_gets_advice(cli, trap, safe, advice):
    assert cli("job", "create", "trap", *trap.split()) == 0
    assert advice in cli.err
    for words in (f"job create safe {safe}", "job edit trap --description x"):
        assert cli(*words.split()) == 0
        assert advice not in cli.err


def test_commands_say_in_which_zone_they_read_a_time(cli, monkeypatch):
    cli("job", "create", "a", "--", "true")
    monkeypatch.setenv("TZ", "Europe/Berlin")
    assert cli("job", "run", "a", "--at", "friday 18:00") == 0
    assert "`friday 18:00` was read in UTC, not in this machine's Europe/Berlin" in cli.err
    assert cli("hold", "job", "a", "--until", "friday 18:00") == 0
    assert "`friday 18:00` was read in Europe/Berlin" in cli.err
    assert cli("job", "run", "a", "--at", "2h") == 0
    assert "was read in" not in cli.err
    assert cli("schedule", "next", "friday 18:00") == 2
    assert "write friday at 18:00" in cli.err


def test_status_names_a_full_disk_even_without_a_node(cli, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(total=9e9, free=3e6))
    assert cli("status") == 0
    assert "running out of disk space: 3 MB are free" in cli.out


def test_a_change_through_sudo_names_the_person(cli, monkeypatch):
    monkeypatch.setenv("SUDO_USER", "ann")
    assert cli("hold", "all") == 0
    assert "local (ann)" in cli.out


def test_a_list_at_80_columns_keeps_a_long_name(cli, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    name = "nightly-backup-of-the-shop"
    cli("job", "create", name, "--cron", "0,10,20,30,40,50 1-5 * jan-dec mon-fri", "--", "true")
    cli("job", "list")
    assert name in cli.out


def test_the_advice_to_start_a_new_job_works_beside_a_namesake(cli):
    assert cli("project", "create", "shop") == 0
    assert cli("job", "create", "remind", "--", "true") == 0
    assert cli("job", "create", "remind", "--project", "shop", "--", "true") == 0
    command = (cli.out + cli.err).partition("start it with `everbell ")[2].partition("`")[0]
    assert command == "job run remind --project shop"
    assert cli(*command.split()) == 0
