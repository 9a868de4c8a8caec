"""`everbell import machine`, on a directory that stands for the root of a machine."""

import itertools
import os
import pwd
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from everbell.cli.api import Api
from everbell.cli.importing import import_machine
from everbell.cli.importing.moving import originals, record
from everbell.compat.crontab import daemons
from everbell.compat.crontab.moved import MARK
from everbell.telemetry.clock import SystemClock
from support.machines.fake_machine import MOVE, RUN_PARTS, SPOOL, UNITS, Killed, fake_machine

pytestmark = pytest.mark.requires("root")


@pytest.fixture
def machine(cli, cron_root, monkeypatch):
    return fake_machine(cli, cron_root, monkeypatch)


@pytest.fixture
def running(machine, monkeypatch):
    """A machine that seems to have a node."""
    monkeypatch.setattr(import_machine, "_runner", lambda *_: {"roles": ["worker"]})
    return machine


def test_one_plan_has_every_source_and_changes_nothing_outside(machine):
    machine.fill()
    before = machine.files()
    assert "plan: 5 added" in machine("import", "machine", "--dry-run")
    assert machine.jobs() == {}
    said = machine("import", "machine")
    users = [it["action"]["env"].get("USER", "root") for it in machine.jobs().values()]
    assert sorted(users) == ["daemon", "daemon", "root", "root", "root"]
    for text in ("crontab -e -u daemon", "remove line 3", "disable --now backup.timer"):
        assert text in said
    assert machine.files() == before
    assert not record.directory().exists()
    jobs = machine.jobs()
    for name in (f"{SPOOL}/root", f"{SPOOL}/daemon", "etc/cron.d/shop"):
        assert "0 added, 0 changed" in machine("import", "crontab", str(machine.root / name))
    assert "0 added, 0 changed" in machine("import", "systemd")
    assert "0 added, 0 changed" in machine("import", "machine")
    assert machine.jobs() == jobs


@pytest.mark.parametrize(
    "words",
    [
        "crontab {}/var/spool/cron",
        "crontab {}/etc/cron.d",
        "crontab {}/etc/cron.d/shop",
        f"crontab {{}}/{SPOOL}/daemon --user daemon",
        "crontab {}/srv/copy.txt",
        "systemd --prefix old",
    ],
)
def test_it_finds_the_jobs_of_a_single_import(machine, words):
    machine.fill()
    machine.write("srv/copy.txt", (machine.root / SPOOL / "root").read_text())
    machine("import", *words.format(machine.root).split())
    first = {it["id"] for it in machine.jobs().values()}
    machine("import", "machine")
    assert "0 added, 0 changed" in machine("import", "machine")
    assert "0 added, 0 changed" in machine(
        "import", "systemd", *words.split()[1:] * ("old" in words)
    )
    jobs = machine.jobs().values()
    assert len(jobs) == 5
    assert first <= {it["id"] for it in jobs}


def test_what_cron_ignores_or_packages_installed_stays(running):
    line = "@daily root echo {}\n".format
    running.write(f"{SPOOL}/root", "@daily echo planted\n", "daemon")
    running.write(f"{SPOOL}/daemon", "T=${secret.DB}\n@daily env\n", "daemon")
    running.write(f"{SPOOL}/gone", "@daily echo orphan\n")
    running.write("etc/cron.d/open", line("open"), "daemon")
    running.write("etc/cron.d/old.bak", line("old"))
    running.write("etc/cron.d/lost", "@daily gone echo lost\n")
    running.write("etc/cron.d/php", line("php"))
    running.write("etc/cron.d/mine", line("mine"))
    running.write("etc/crontab", RUN_PARTS)
    running.timer("rotate")
    status = "Status: install ok installed\nVersion: 1\nArchitecture: all\nMaintainer: x\n"
    running.write("var/lib/dpkg/status", f"Package: php\n{status}Description: x\n")
    running.write("var/lib/dpkg/info/php.list", f"/etc/cron.d/php\n/{UNITS}/rotate.timer\n")
    before = running.files()
    said = running(*MOVE, "--exclude", "mine")
    assert "would give daemon a secret" in said
    assert "php, rotate.timer (installed by packages" in said
    assert running.jobs() == {}
    assert running.files() == before
    assert running.cli(*MOVE, "--include", "pph") == 2
    for _ in range(2):
        running(*MOVE, "--include", "php", "--include", "rotate", "--exclude", "mine")
    assert sorted(running.jobs()) == ["php-echo-php", "rotate"]


def test_jobs_of_another_project_are_not_imported_again(machine):
    machine.fill()
    machine("project", "create", "ops")
    machine("import", "machine", "-p", "ops")
    assert "add --project ops" in machine("import", "machine")
    assert len(machine.jobs()) == 5


def test_a_move_needs_a_node(machine):
    machine.fill()
    before = machine.files()
    assert machine.cli(*MOVE) == 6
    assert "no node or agent is running" in machine.cli.err
    assert machine.jobs() == {}
    assert machine.files() == before


def test_other_lines_stay_and_later_imports_keep_the_moved_jobs(running):
    text = "# caf\xe9\r\nA=1\n# dump\n0 1 * * * echo dump all\r\nB=2\n0 0 31 2 * echo bad\n"
    file = running.write(f"{SPOOL}/daemon", text, "daemon")
    assert running.cli(*MOVE) == 2
    running(*MOVE, "--skip-bad")
    assert file.read_bytes() == text.replace("0 1 *", f"{MARK}0 1 *").encode("latin-1")
    assert file.stat().st_uid == pwd.getpwnam("daemon").pw_uid
    assert file.stat().st_mode == 0o100600
    [copy] = record.directory().glob(f"copies/*/{SPOOL}/daemon")
    assert copy.read_bytes() == text.encode("latin-1")
    assert record.directory().stat().st_mode & 0o077 == 0
    moved = running.jobs()["dump"]
    assert moved["enabled"]

    file.write_bytes(file.read_bytes().replace(b"0 0 31 2 * echo bad", b"0 1 * * * echo dump"))
    assert "no line any more" not in running("import", "crontab", str(file))
    assert "0 removed" in running("import", "crontab", str(file), "--prune", "--yes")
    running(*MOVE)
    assert "0 removed" in running("import", "crontab", str(file), "--prune", "--yes")
    assert running.jobs()["dump"] == moved
    assert len(running.jobs()) == 2

    file.write_bytes(file.read_bytes().replace(MARK.encode(), b""))
    running.cli("doctor")
    assert "may run twice" in running.cli.out
    running(*MOVE)
    running.cli("doctor")
    assert "jobs that name a user run as that user: daemon" in running.cli.out
    assert "may run twice" not in running.cli.out
    assert len(running.jobs()) == 2


def test_a_move_that_is_killed_at_any_step_is_reported_and_finished(running, monkeypatch):
    left = [-1]

    def dying(function, counts=lambda *_, **__: True):
        def call(*args, **kwargs):
            result = function(*args, **kwargs)
            left[0] -= counts(*args, **kwargs)
            if left[0] == 0:
                left[0] = -1
                raise Killed
            return result

        return call

    def writes(_, operation, *__, body=None, **___):
        return operation == "jobs_enable" or (operation == "jobs_apply" and not body["plan"])

    monkeypatch.setattr(record, "save", dying(record.save))
    monkeypatch.setattr(originals, "switch_off", dying(originals.switch_off))
    monkeypatch.setattr(Api, "call", dying(Api.call, writes))
    for step in itertools.count(1):
        file = running.write(f"etc/cron.d/f{step}", "@daily root true\n")
        link = running.timer(f"t{step}")
        left[0] = step
        try:
            running(*MOVE)
        except Killed:
            running.cli.capsys.readouterr()
        else:
            break
        enabled = {name for name, job in running.jobs().items() if job["enabled"]}
        assert f"t{step}" not in enabled or not link.exists()
        assert f"f{step}-true" not in enabled or MARK in file.read_text()
        is_open = record.unfinished(record.load()) is not None
        assert is_open or len(enabled) == 2 * step
        assert ("was interrupted" in running(*MOVE)) == is_open
        assert [it["enabled"] for it in running.jobs().values()] == [True] * 2 * step
        assert file.read_text() == f"{MARK}@daily root true\n"
        assert not link.exists()
        assert [it.is_done for it in record.load()] == [True] * 2 * step
    assert step > 10


def test_a_crontab_that_is_edited_during_the_move_stays_in_cron(running, monkeypatch):
    file = running.write("etc/cron.d/shop", "@daily root true\n")
    with monkeypatch.context() as patch:
        patch.setattr(originals, "wait_for_quiet", lambda: file.write_text("@weekly root true\n"))
        assert running.cli(*MOVE) == 1
    assert file.read_text() == "@weekly root true\n"
    assert running.jobs()["shop-true"]["enabled"] is False
    running(*MOVE)
    assert [(it["schedule"], it["enabled"]) for it in running.jobs().values()] == [
        ("@weekly", True)
    ]


def test_a_slot_with_a_random_delay_is_not_run_again(running):
    start = datetime.fromtimestamp(SystemClock().now_us() / 1e6 - 60, UTC)
    for name in "abc":
        running.timer(name, f"OnCalendar={start:%H:%M} UTC\nRandomizedDelaySec=20h")
    assert "skips its run" in running(*MOVE)
    for job in running.jobs().values():
        assert datetime.fromisoformat(job["next_run"]).timestamp() > start.timestamp() + 86_000


@pytest.mark.parametrize(("second", "waits"), [(0, [5]), (5, []), (50, []), (58, [7])])
def test_nothing_is_switched_around_the_start_of_a_minute(monkeypatch, second, waits):
    slept = []
    monkeypatch.setattr(SystemClock, "now_us", lambda _: (600 + second) * 1_000_000)
    monkeypatch.setattr(originals.time, "sleep", slept.append)
    originals.wait_for_quiet()
    assert slept == waits


def test_a_timer_that_gets_its_job_back_does_not_catch_up_on_its_runs(cron_root, monkeypatch):
    stamp = cron_root / "var/lib/systemd/timers/stamp-report.timer"
    stamp.parent.mkdir(parents=True)
    stamp.touch()
    os.utime(stamp, (1, 1))
    seen = []
    monkeypatch.setattr(
        originals, "_systemctl", lambda *_: seen.append(stamp.stat().st_mtime) or ""
    )
    originals.switch_on(SimpleNamespace(path="", user="", timer="report.timer", links={}), ["job"])
    assert min(seen) > 1


def test_a_moved_line_that_is_deployed_again_at_another_time_changes_its_job(running):
    file = running.write(
        f"{SPOOL}/daemon", "#Ansible: queue worker\n0 1 * * * echo work\n", "daemon"
    )
    running(*MOVE)
    file.write_text("#Ansible: queue worker\n*/5 * * * * echo work\n")
    running.cli("doctor")
    assert "may run twice" in running.cli.out
    running(*MOVE)
    with file.open("a") as text:
        text.write("@daily echo work\n")  # beside its moved line, it is one more
    running.cli("doctor")
    assert "may run twice" not in running.cli.out
    running(*MOVE)
    schedules = {name: it["schedule"] for name, it in running.jobs().items() if it["enabled"]}
    assert schedules.pop("queue-worker") == "*/5 * * * *"
    assert [*schedules.values()] == ["@daily"]


def test_the_lines_of_an_expired_account_stay_and_limits_are_named(running):
    running.fill()
    running.write("etc/shadow", "root:*:1:0:99999:7:::\ndaemon:*:1:0:99999:7::1:\n")
    running.write("etc/security/limits.d/shop.conf", "# more files\nroot - nofile 4000\n")
    said = running(*MOVE)
    assert {it["action"]["env"].get("USER", "root") for it in running.jobs().values()} == {"root"}
    assert "the account daemon has expired" in said and "limits.d/shop.conf" in said


@pytest.mark.parametrize(
    ("is_cronie", "runs"), [(False, {"wide"}), (True, {"dotted", "open", "lost", "cut", "bad"})]
)
def test_the_installed_cron_decides_which_files_run(machine, is_cronie, runs):
    line = "@daily root echo {}\n".format
    if is_cronie:
        machine.install("cronie")
    machine.write("etc/cron.d/example.com", line("dotted"))
    machine.write("etc/cron.d/a.rpmnew", line("new"))
    machine.write("etc/cron.d/wide", line("wide")).chmod(0o755)
    machine.write(f"{SPOOL}/root", "@daily echo open\n").chmod(0o644)
    machine.write("etc/cron.d/lost", line("lost") + "@daily gone echo gone\n")
    machine.write("etc/cron.d/cut", line("cut") + line("last").strip())
    machine.write("etc/cron.d/bad", line("bad") + "0 0 L * * root echo last\n")
    assert "stays: " in machine("import", "machine")
    assert {it["action"]["argv"][2].split()[1] for it in machine.jobs().values()} == runs
    said = machine("import", "crontab", str(machine.root / "etc/cron.d/cut"), "--dry-run")
    assert ("cron ignores this whole file" in said) != is_cronie


def test_a_timer_whose_condition_cannot_be_tested_stays(running):
    link = running.timer("sync", "OnCalendar=daily\n[Unit]\nConditionEnvironment=A")
    assert "stays: sync.timer (can't test ConditionEnvironment=A" in running(*MOVE)
    assert running.jobs() == {}
    assert link.exists()


def test_a_user_without_lines_does_not_stop_the_import_of_the_spool(machine):
    machine.write(f"{SPOOL}/daemon", "# nothing\n", "daemon")
    machine.write(f"{SPOOL}/root", "@daily date\n")
    machine("import", "crontab", str(machine.root / SPOOL))
    assert list(machine.jobs()) == ["date"]


def test_an_export_omits_a_command_for_which_cron_would_ignore_the_file(machine):
    machine.install("debian")
    for name, length in (("fits", 993), ("long", 994)):
        machine("job", "create", name, "--cron", "@daily", "--", "echo", "a" * length)
    assert "exported 1 job" in machine("export", "--crontab", "--system")
    assert daemons.ignored_text("debian", machine.cli.out, system=True) == ""
