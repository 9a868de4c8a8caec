"""`everbell import machine`, on a directory that stands for the root of a machine.

A *move* (`--move`) also switches the originals off: it comments lines out with `MARK`, and removes
the links that enable timers. `machine(...)` runs a command that must succeed, and returns its
output; `machine.cli(...)` returns the exit code.

`machine.fill()` writes five things to import. Three run as root: a line of root's crontab, one of
/etc/crontab, and `backup.timer`. Two run as daemon: a line of its crontab, and /etc/cron.d/shop.
"""

import itertools
import os
import stat
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from everbell.cli.api import Api
from everbell.cli.importing import import_machine
from everbell.cli.importing.moving import cron_minute
from everbell.cli.messages import EXIT_CONFLICT, EXIT_FAILED, EXIT_USAGE, warn
from everbell.compat.crontab import daemons
from everbell.compat.crontab.moved import MARK
from everbell.importing import originals, record
from everbell.system import SystemClock
from support.machines.fake_machine import MOVE, RUN_PARTS, SPOOL, UNITS, Killed, fake_machine

pytestmark = pytest.mark.requires("root")
NO_CHANGE = "0 added, 0 changed"


@pytest.fixture
def machine(cli, cron_root, monkeypatch):
    return fake_machine(cli, cron_root, monkeypatch)


@pytest.fixture
def running(machine, monkeypatch):
    """A machine that seems to have a node."""
    monkeypatch.setattr(import_machine, "_runner", lambda *_: {"roles": ["worker"]})
    return machine


def echo_line(word):
    """Return a line for /etc/cron.d."""
    return f"@daily root echo {word}\n"


def users_of_jobs(machine):
    return sorted(job["action"]["env"].get("USER", "root") for job in machine.jobs().values())


def doctor_output(machine):
    machine.cli("doctor")
    return machine.cli.out


# --- what is imported ----------------------------------------------------------------------------


def test_one_plan_has_every_source_and_changes_nothing_outside(machine):
    machine.fill()
    files_before = machine.files()
    assert "plan: 5 added" in machine("import", "machine", "--dry-run")
    assert machine.jobs() == {}

    output = machine("import", "machine", "--beside-original")

    assert users_of_jobs(machine) == ["daemon", "daemon", "root", "root", "root"]
    for advice in ("crontab -e -u daemon", "remove line 3", "disable --now backup.timer"):
        assert advice in output
    assert machine.files() == files_before
    assert not record.directory().exists()


def test_importing_any_source_again_changes_no_job(machine):
    machine.fill()
    machine("import", "machine", "--beside-original")
    jobs = machine.jobs()

    for name in (f"{SPOOL}/root", f"{SPOOL}/daemon", "etc/cron.d/shop"):
        assert NO_CHANGE in machine("import", "crontab", str(machine.root / name))
    assert NO_CHANGE in machine("import", "systemd")
    assert NO_CHANGE in machine("import", "machine")

    assert machine.jobs() == jobs


@pytest.mark.parametrize(
    ("single_import", "systemd_options"),
    [
        ("crontab {root}/var/spool/cron", ()),
        ("crontab {root}/etc/cron.d", ()),
        ("crontab {root}/etc/cron.d/shop", ()),
        ("crontab {root}/var/spool/cron/crontabs/daemon --user daemon", ()),
        ("crontab {root}/srv/copy.txt", ()),
        ("systemd --prefix old", ("--prefix", "old")),
    ],
)
def test_it_finds_the_jobs_of_a_single_import(machine, single_import, systemd_options):
    machine.fill()
    machine.write("srv/copy.txt", (machine.root / SPOOL / "root").read_text())
    machine("import", *single_import.format(root=machine.root).split(), "--beside-original")
    earlier_ids = {job["id"] for job in machine.jobs().values()}

    machine("import", "machine", "--beside-original")

    assert NO_CHANGE in machine("import", "machine")
    assert NO_CHANGE in machine("import", "systemd", *systemd_options)
    ids = {job["id"] for job in machine.jobs().values()}
    assert len(ids) == 5
    assert earlier_ids <= ids


def test_jobs_of_another_project_are_not_imported_again(machine):
    machine.fill()
    machine("project", "create", "ops")
    machine("import", "machine", "-p", "ops", "--beside-original")

    assert "add --project ops" in machine("import", "machine")
    assert len(machine.jobs()) == 5


def write_what_a_move_leaves_alone(machine):
    # Cron ignores these because of the wrong owner, an unknown user, or a dot in the name.
    machine.write(f"{SPOOL}/root", "@daily echo planted\n", user="daemon")
    machine.write("etc/cron.d/open", echo_line("open"), user="daemon")
    machine.write(f"{SPOOL}/gone", "@daily echo orphan\n")
    machine.write("etc/cron.d/lost", "@daily gone echo lost\n")
    machine.write("etc/cron.d/old.bak", echo_line("old"))
    # As a job, this line would get a secret.
    machine.write(f"{SPOOL}/daemon", "T=${secret.DB}\n@daily env\n", user="daemon")
    # The system's own line, and a file that the tests exclude.
    machine.write("etc/crontab", RUN_PARTS)
    machine.write("etc/cron.d/mine", echo_line("mine"))
    # According to dpkg, the package `php` has installed a crontab and a timer.
    machine.write("etc/cron.d/php", echo_line("php"))
    machine.timer("rotate")
    status = "Status: install ok installed\nVersion: 1\nArchitecture: all\nMaintainer: x\n"
    machine.write("var/lib/dpkg/status", f"Package: php\n{status}Description: x\n")
    machine.write("var/lib/dpkg/info/php.list", f"/etc/cron.d/php\n/{UNITS}/rotate.timer\n")


def test_what_cron_ignores_or_packages_installed_stays(running):
    write_what_a_move_leaves_alone(running)
    files_before = running.files()

    output = running(*MOVE, "--exclude", "mine")

    assert "would give daemon a secret" in output
    assert "php, rotate.timer (installed by packages" in output
    assert running.jobs() == {}
    assert running.files() == files_before


def test_what_packages_installed_moves_once_if_it_is_included(running):
    write_what_a_move_leaves_alone(running)
    assert running.cli(*MOVE, "--include", "pph") == EXIT_USAGE  # a typo

    for _ in range(2):
        running(*MOVE, "--include", "php", "--include", "rotate", "--exclude", "mine")

    assert sorted(running.jobs()) == ["php-echo-php", "rotate"]


def write_what_crons_disagree_on(machine):
    """Write crontabs with one oddity each. Each command echoes a word that identifies it."""
    machine.write("etc/cron.d/example.com", echo_line("dotted-name"))
    machine.write("etc/cron.d/a.rpmnew", echo_line("rpm-leftover"))
    machine.write("etc/cron.d/wide", echo_line("executable")).chmod(0o755)
    machine.write(f"{SPOOL}/root", "@daily echo readable\n").chmod(0o644)
    machine.write("etc/cron.d/lost", echo_line("above-bad-user") + "@daily gone echo gone\n")
    machine.write("etc/cron.d/cut", echo_line("above-cut-line") + "@daily root echo last")
    machine.write("etc/cron.d/bad", echo_line("above-bad-time") + "0 0 L * * root echo last\n")


def echoed_words(machine):
    commands = [job["action"]["argv"][2] for job in machine.jobs().values()]
    return {command.split()[1] for command in commands}


def test_without_a_cron_debians_rules_decide_which_files_run(machine):
    write_what_crons_disagree_on(machine)

    assert "stays: " in machine("import", "machine")

    assert echoed_words(machine) == {"executable"}
    plan = machine("import", "crontab", str(machine.root / "etc/cron.d/cut"), "--dry-run")
    assert "cron ignores this whole file" in plan


def test_an_installed_cronie_decides_which_files_run(machine):
    machine.install("cronie")
    write_what_crons_disagree_on(machine)

    assert "stays: " in machine("import", "machine")

    above_bad_lines = {"above-bad-user", "above-cut-line", "above-bad-time"}
    assert echoed_words(machine) == {"dotted-name", "readable", *above_bad_lines}
    plan = machine("import", "crontab", str(machine.root / "etc/cron.d/cut"), "--dry-run")
    assert "cron ignores this whole file" not in plan


def test_the_lines_of_an_expired_account_stay_and_limits_are_named(running):
    running.fill()
    running.write("etc/shadow", "root:*:1:0:99999:7:::\ndaemon:*:1:0:99999:7::1:\n")
    running.write("etc/security/limits.d/shop.conf", "# more files\nroot - nofile 4000\n")

    output = running(*MOVE)

    assert set(users_of_jobs(running)) == {"root"}
    assert "the account daemon has expired" in output
    assert "limits.d/shop.conf" in output


def test_a_timer_whose_condition_cannot_be_tested_stays(running):
    link = running.timer("sync", "OnCalendar=daily\n[Unit]\nConditionEnvironment=A")

    output = running(*MOVE)

    assert "stays: sync.timer (can't test ConditionEnvironment=A" in output
    assert running.jobs() == {}
    assert link.exists()


def test_a_user_without_lines_does_not_stop_the_import_of_the_spool(machine):
    machine.write(f"{SPOOL}/daemon", "# nothing\n", user="daemon")
    machine.write(f"{SPOOL}/root", "@daily date\n")

    machine("import", "crontab", str(machine.root / SPOOL))

    assert list(machine.jobs()) == ["date"]


def test_an_export_omits_a_command_for_which_cron_would_ignore_the_file(machine):
    """Debian's cron allows a command of 998 bytes: "echo " and 993 more."""
    machine.install("debian")
    for name, length in (("fits", 993), ("long", 994)):
        machine("job", "create", name, "--cron", "@daily", "--", "echo", "a" * length)

    assert "exported 1 job" in machine("export", "--crontab", "--system")

    why_ignored = daemons.ignored_text("debian", machine.cli.out, system=True)
    assert why_ignored == ""


# --- moves ---------------------------------------------------------------------------------------

# It has a byte that isn't UTF-8, mixed line ends, the job `dump`, and a line for February 31.
UNTIDY = "# caf\xe9\r\nA=1\n# dump\n0 1 * * * echo dump all\r\nB=2\n0 0 31 2 * echo bad\n"


def test_a_move_needs_a_node(machine):
    machine.fill()
    files_before = machine.files()

    assert machine.cli(*MOVE) == EXIT_CONFLICT

    assert "no node or agent is running" in machine.cli.err
    assert machine.jobs() == {}
    assert machine.files() == files_before


def test_a_move_only_adds_marks_to_a_crontab_and_keeps_a_private_copy(running):
    file = running.write(f"{SPOOL}/daemon", UNTIDY, user="daemon")
    assert running.cli(*MOVE) == EXIT_USAGE  # because of the bad line

    running(*MOVE, "--skip-bad")

    assert running.jobs()["dump"]["enabled"]
    assert file.read_bytes() == UNTIDY.replace("0 1 *", f"{MARK}0 1 *").encode("latin-1")
    assert file.owner() == "daemon"
    assert stat.filemode(file.stat().st_mode) == "-rw-------"
    [copy] = record.directory().glob(f"copies/*/{SPOOL}/daemon")
    assert copy.read_bytes() == UNTIDY.encode("latin-1")
    rights_of_others = record.directory().stat().st_mode & 0o077
    assert rights_of_others == 0


def test_later_imports_and_moves_keep_a_moved_job(running):
    file = running.write(f"{SPOOL}/daemon", UNTIDY, user="daemon")
    running(*MOVE, "--skip-bad")
    moved_job = running.jobs()["dump"]
    import_again = ("import", "crontab", str(file))

    # A person replaces the bad line. Imports neither miss nor prune the job of the marked line.
    file.write_bytes(file.read_bytes().replace(b"0 0 31 2 * echo bad", b"0 1 * * * echo dump"))
    assert "no line any more" not in running(*import_again)
    assert "0 removed" in running(*import_again, "--prune", "--yes")

    # The same holds once the new line has moved too.
    running(*MOVE)
    assert "0 removed" in running(*import_again, "--prune", "--yes")
    assert running.jobs()["dump"] == moved_job
    assert len(running.jobs()) == 2

    # A person removes the marks. `doctor` warns until another move, which adds no job.
    file.write_bytes(file.read_bytes().replace(MARK.encode(), b""))
    assert "may run twice" in doctor_output(running)
    running(*MOVE)
    report = doctor_output(running)
    assert "jobs that name a user run as that user: daemon" in report
    assert "may run twice" not in report
    assert len(running.jobs()) == 2


def is_api_write(_api, operation, *_, body=None, **__):
    return operation == "jobs_enable" or (operation == "jobs_apply" and not body["plan"])


class Killer:
    """Kills a move right after one of its writes: to its record, to an original, or to the API."""

    def __init__(self, monkeypatch):
        self.writes_left = 0  # 0 = don't kill
        monkeypatch.setattr(record, "save", self.counted(record.save))
        monkeypatch.setattr(originals, "switch_off", self.counted(originals.switch_off))
        monkeypatch.setattr(Api, "call", self.counted(Api.call, is_api_write))

    def counted(self, function, is_write=lambda *_, **__: True):
        def call(*args, **kwargs):
            result = function(*args, **kwargs)
            if self.writes_left and is_write(*args, **kwargs):
                self.writes_left -= 1
                if self.writes_left == 0:
                    raise Killed
            return result

        return call

    def kill_move(self, machine, *, after_write):
        """Start a move; return whether it had enough writes to be killed."""
        self.writes_left = after_write
        try:
            machine(*MOVE)
        except Killed:
            machine.cli.capsys.readouterr()  # discards its output
            return True
        return False


def test_a_move_that_is_killed_at_any_step_is_reported_and_finished(running, monkeypatch):
    killer = Killer(monkeypatch)

    for step in itertools.count(1):
        # Each round adds a crontab and a timer, and kills their move one write later.
        crontab = running.write(f"etc/cron.d/f{step}", "@daily root true\n")
        timer_link = running.timer(f"t{step}")
        job_count = 2 * step
        if not killer.kill_move(running, after_write=step):
            break

        # No job is enabled while its original still runs.
        enabled = {name for name, job in running.jobs().items() if job["enabled"]}
        if timer_link.exists():
            assert f"t{step}" not in enabled
        if MARK not in crontab.read_text():
            assert f"f{step}-true" not in enabled

        # The record calls the move finished only if all jobs are enabled.
        is_unfinished = record.unfinished(record.load()) is not None
        if not is_unfinished:
            assert len(enabled) == job_count

        # The next move reports an unfinished one, and finishes it.
        is_reported = "was interrupted" in running(*MOVE)
        assert is_reported == is_unfinished
        are_enabled = [job["enabled"] for job in running.jobs().values()]
        assert are_enabled == [True] * job_count
        assert crontab.read_text() == f"{MARK}@daily root true\n"
        assert not timer_link.exists()
        are_done = [original.is_done for original in record.load()]
        assert are_done == [True] * job_count

    assert step > 10, "a move has at least ten writes, and each was tried"


def test_a_crontab_that_is_edited_during_the_move_stays_in_cron(running, monkeypatch):
    file = running.write("etc/cron.d/shop", "@daily root true\n")

    # The edit happens while the move waits to switch the line off.
    with monkeypatch.context() as patch:
        patch.setattr(cron_minute, "wait_for_quiet", lambda: file.write_text("@weekly root true\n"))
        assert running.cli(*MOVE) == EXIT_FAILED
    assert file.read_text() == "@weekly root true\n"
    assert running.jobs()["shop-true"]["enabled"] is False

    # The next move takes the edited line.
    running(*MOVE)
    [job] = running.jobs().values()
    assert job["schedule"] == "@weekly"
    assert job["enabled"] is True


def test_a_slot_that_its_timer_may_have_started_is_not_run_again(running):
    slot = datetime.fromtimestamp(SystemClock().now_us() / 1e6 - 60, UTC)  # a minute ago
    for name in "abc":
        running.timer(name, f"OnCalendar={slot:%H:%M} UTC\nRandomizedDelaySec=20h")

    assert "it is unknown whether" in running(*MOVE)

    almost_a_day_later = slot.timestamp() + 86_000
    for job in running.jobs().values():
        assert datetime.fromisoformat(job["next_run"]).timestamp() > almost_a_day_later


@pytest.mark.parametrize(("second", "waits"), [(0, [5]), (5, []), (50, []), (58, [7])])
def test_a_move_waits_until_the_clock_is_between_seconds_5_and_50(monkeypatch, second, waits):
    slept = []
    monkeypatch.setattr(SystemClock, "now_us", lambda _: (600 + second) * 1_000_000)
    monkeypatch.setattr(cron_minute.time, "sleep", slept.append)

    cron_minute.wait_for_quiet()

    assert slept == waits


def test_a_timer_that_gets_its_job_back_does_not_catch_up_on_its_runs(cron_root, monkeypatch):
    """systemd takes the time of the stamp as the last run, so it must be new before any call."""
    stamp = cron_root / "var/lib/systemd/timers/stamp-report.timer"
    stamp.parent.mkdir(parents=True)
    stamp.touch()
    long_ago = 1
    os.utime(stamp, (long_ago, long_ago))
    stamp_times = []

    def fake_systemctl(*_):
        stamp_times.append(stamp.stat().st_mtime)
        return ""

    monkeypatch.setattr(originals, "_systemctl", fake_systemctl)

    originals.switch_on(
        SimpleNamespace(path="", user="", timer="report.timer", links={}), ["job"], warn
    )

    assert min(stamp_times) > long_ago


def test_a_moved_line_that_is_deployed_again_at_another_time_changes_its_job(running):
    comment = "#Ansible: queue worker\n"
    file = running.write(f"{SPOOL}/daemon", f"{comment}0 1 * * * echo work\n", user="daemon")
    running(*MOVE)

    # Ansible replaces the marked line, so the new one belongs to the same job.
    file.write_text(f"{comment}*/5 * * * * echo work\n")
    assert "may run twice" in doctor_output(running)
    running(*MOVE)

    # Beside the marked line, a line with the same command is another job.
    file.write_text(file.read_text() + "@daily echo work\n")
    assert "may run twice" not in doctor_output(running)
    running(*MOVE)

    schedules = {name: job["schedule"] for name, job in running.jobs().items() if job["enabled"]}
    assert schedules["queue-worker"] == "*/5 * * * *"
    assert sorted(schedules.values()) == ["*/5 * * * *", "@daily"]


@pytest.mark.parametrize("was_moved", [False, True])
def test_a_move_renames_a_job_that_was_named_after_a_password(running, was_moved):
    line = "@daily mysqldump -pS3CRETa1 shop\n"
    running.write(f"{SPOOL}/root", line)
    first_import = MOVE if was_moved else ("import", "machine")
    running(*first_import)
    [job] = running.jobs().values()
    running("job", "edit", job["name"], "--name", "mysqldump-pS3CRETa1-shop")
    running.write(f"{SPOOL}/root", line)

    running(*MOVE)

    [(name, renamed)] = running.jobs().items()
    assert name == "mysqldump-p-shop"
    assert renamed["id"] == job["id"]
    assert renamed["enabled"]


def test_the_description_of_a_timer_has_no_password(machine):
    machine.timer("dump")
    service = "[Unit]\nDescription=mysqldump -pS3CRETa1 shop\n[Service]\nExecStart=/bin/true\n"
    machine.write(f"{UNITS}/dump.service", service)

    machine("import", "machine", "--beside-original")

    assert machine.jobs()["dump"]["description"] == "mysqldump -p*** shop"
