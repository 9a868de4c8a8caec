"""What a move says before it asks, and what it notices afterwards.

A *move* replaces crontab lines and timers with jobs, and switches these *originals* off. The
*check*, `doctor --moved`, fails if an original is back or gone, and offers commands that settle
it. A move adds the *watcher*, a job that runs the check. A comment above a line names its job.
`machine(...)` runs a command, asserts that it succeeds, and returns its output.
"""

import json
import re
import shlex
import shutil

import pytest

from everbell.cli.messages import EXIT_FAILED, EXIT_OK, EXIT_USAGE, warn
from everbell.cli.server import service_unit
from everbell.compat.crontab.moved import MARK
from everbell.importing import originals, record
from everbell.usecases.jobs import jobs
from support.machines.fake_machine import MOVE, SPOOL, UNITS, fake_machine
from support.processes.flushes import Flushes

pytestmark = pytest.mark.requires("root")
CHECK = ("doctor", "--moved")
PLAN = ("import", "machine", "--dry-run")
ACCEPT = ("import", "machine", "--accept")
WATCHER = "check-moved-originals"
WATCHER_HINT = "`everbell import machine --move` adds one"
LINE = "0 1 * * * echo dump all\n"
DROP_IN = f"{UNITS}/report.timer.d/zz-moved-to-everbell.conf"
"""Blocks the timer `report` with a false condition, even if it is enabled again."""


@pytest.fixture
def machine(cli, cron_root, monkeypatch):
    """A machine that seems to have a node of root."""
    machine = fake_machine(cli, cron_root, monkeypatch)
    machine.node = {"roles": ["worker"], "labels": ["user=root"]}
    for name in ("moving.move.runner_on", "import_machine._runner"):
        monkeypatch.setattr(
            f"everbell.cli.importing.{name}", lambda *_: machine.node, raising=False
        )
    return machine


@pytest.fixture
def moved_timer(machine):
    machine.timer("report")
    machine(*MOVE)


def assert_check_passes(machine):
    assert machine.cli(*CHECK) == EXIT_OK, machine.cli.err


def assert_check_fails(machine):
    assert machine.cli(*CHECK) == EXIT_FAILED


def offered_command(machine, word):
    """Return the words of the first command with this word that the last message has offered."""
    commands = map(shlex.split, re.findall(r"`everbell ([^`]+)`", machine.cli.err))
    command = next(words for words in commands if word in words)
    return [*command, "--yes"] if word == "--move" else command


def doctor(machine):
    machine.cli("doctor")
    return machine.cli.out


def pretend_an_earlier_release_moved(machine):
    """Remove the watcher, and the fields that the record of an earlier release lacks."""
    file = record.directory() / "record.json"
    entries = json.loads(file.read_text())
    for entry in entries:
        for key in ("cron", "watcher", "other_lines"):
            entry.pop(key, None)
    file.write_text(json.dumps(entries))
    machine("job", "delete", WATCHER, "--yes")


def test_a_moved_timer_is_flushed(machine, monkeypatch):
    machine.timer("report")
    flushes = Flushes(machine.root / UNITS, monkeypatch)

    machine(*MOVE)

    assert flushes.missing() == []


def test_a_restored_timer_is_flushed(machine, moved_timer, monkeypatch):
    [timer] = record.load()
    flushes = Flushes(machine.root / UNITS, monkeypatch)

    originals.switch_on(timer, timer.jobs, warn)

    assert flushes.missing() == []


# --- the check ------------------------------------------------------------------------------------


@pytest.fixture
def moved_crontab(machine):
    """The file of a moved line, whose job has since got the name `renamed`."""
    file = machine.write(f"{SPOOL}/daemon", f"# dump\n{LINE}", "daemon")
    machine(*MOVE)
    machine("job", "edit", "dump", "--name", "renamed")
    assert_check_passes(machine)
    return file


@pytest.mark.parametrize(("offer", "stays_enabled"), [("--move", True), ("disable", False)])
@pytest.mark.parametrize(
    "text", [MARK + LINE + LINE, LINE.replace("0 1", "5 2")], ids=["added again", "new time"]
)
def test_each_offer_settles_a_line_that_is_back(machine, moved_crontab, text, offer, stays_enabled):
    moved_crontab.write_text(text)
    assert_check_fails(machine)
    assert "may run twice" in machine.cli.err

    machine(*offered_command(machine, offer))

    assert_check_passes(machine)
    assert machine.jobs()["renamed"]["enabled"] == stays_enabled


@pytest.mark.parametrize(("offer", "stays_enabled"), [("disable", False), ("--accept", True)])
@pytest.mark.parametrize(
    "remove",
    [lambda file: file.write_text(f"#{LINE}"), lambda file: file.unlink()],
    ids=["an ordinary comment", "no file"],
)
def test_each_offer_settles_a_removed_line(machine, moved_crontab, remove, offer, stays_enabled):
    remove(moved_crontab)
    assert_check_fails(machine)
    assert "gone" in machine.cli.err

    machine(*offered_command(machine, offer))

    assert_check_passes(machine)
    assert machine.jobs()["renamed"]["enabled"] == stays_enabled


def test_a_line_is_still_watched_after_its_removal_was_accepted(
    machine, tmp_path_factory, monkeypatch
):
    # One line moves. A similar one stays, because Debian's cron reads `\\` as one backslash.
    machine.install("debian")
    staying_line = "0 1 * * * echo dump all \\\\\n"
    file = machine.write(f"{SPOOL}/root", LINE + staying_line)
    machine(*MOVE)

    # From here on, there is no database, as on an agent's machine. There is nothing to accept yet.
    monkeypatch.chdir(tmp_path_factory.mktemp("agent"))
    assert machine.cli(*ACCEPT, str(file)) == EXIT_USAGE

    # The moved line is removed, and the check offers to accept that.
    file.write_text(staying_line)
    assert_check_fails(machine)
    assert offered_command(machine, "--accept") == [*ACCEPT, str(file)]
    assert "can't see a disabled job" in machine.cli.err

    # Accepting settles the removal.
    machine(*ACCEPT, str(file))
    assert_check_passes(machine)

    # The return of the line is still noticed.
    file.write_text(LINE)
    assert_check_fails(machine)


def test_a_moved_timer_is_blocked_by_a_false_condition(machine, moved_timer):
    assert "ConditionPathExists=!/\n" in (machine.root / DROP_IN).read_text()


def test_a_timer_is_watched_when_it_returns_and_when_it_is_removed(machine, moved_timer):
    # The timer returns with a new schedule, and the offered move settles that.
    machine.timer("report", "OnCalendar=hourly")
    assert_check_fails(machine)
    machine(*offered_command(machine, "--move"))
    assert not machine.jobs()["report"].get("check"), "the job doesn't get the false condition"
    assert_check_passes(machine)

    # The timer is removed, and accepting settles that.
    (machine.root / UNITS / "report.timer").unlink()
    assert_check_fails(machine)
    machine(*offered_command(machine, "--accept"))
    assert_check_passes(machine)


def test_the_check_fails_without_its_record_but_doctor_is_silent(machine):
    assert_check_fails(machine)
    assert "no record of a move" not in doctor(machine)


# --- the watcher ----------------------------------------------------------------------------------


@pytest.fixture
def earlier_move(machine, moved_timer):
    """An earlier release has moved the timer `report`, without a watcher or a drop-in."""
    pretend_an_earlier_release_moved(machine)
    shutil.rmtree((machine.root / DROP_IN).parent)


def test_doctor_and_the_plan_offer_a_watcher_for_an_earlier_move(machine, earlier_move):
    assert WATCHER_HINT in doctor(machine)
    assert WATCHER in machine(*PLAN)
    assert list(machine.jobs()) == ["report"]


def test_repeating_an_earlier_move_adds_a_working_watcher_and_the_drop_in(machine, earlier_move):
    machine(*MOVE)

    action = machine.jobs()[WATCHER]["action"]
    _program, *arguments = action["argv"]
    assert action["user"] == "root"
    assert (machine.root / DROP_IN).exists()
    assert "no moved crontab line or timer needs attention" in machine(*arguments)


def test_a_renamed_watcher_is_not_added_again(machine, earlier_move):
    machine(*MOVE)
    machine("job", "edit", WATCHER, "--name", "mine")
    machine.timer("report")

    machine(*MOVE)

    assert sorted(machine.jobs()) == ["mine", "report"]
    assert "adds one" not in doctor(machine)  # the end of WATCHER_HINT


@pytest.mark.parametrize(("switches_users", "why"), [("no", "as root"), ("yes", "--no-sandbox")])
def test_the_plan_says_why_no_job_can_watch(machine, monkeypatch, switches_users, why):
    sandboxed_unit = machine.write("everbell.service", "# The sandbox.")
    monkeypatch.setattr(service_unit, "NODE", service_unit.NODE._replace(unit=sandboxed_unit))
    machine.node["labels"] = ["user=everbell", f"everbell.switches-users={switches_users}"]
    machine.timer("report")

    output = machine(*MOVE)

    assert re.search(f"no job will notice .*{why}", output)
    assert list(machine.jobs()) == ["report"]


def test_a_further_change_makes_the_failure_of_the_check_new_again(machine, monkeypatch):
    """Alerts report only the first failure in a row, so the watcher resolves itself for news."""
    first = machine.write("etc/cron.d/first", "@daily root echo a\n@daily root echo b\n")
    second = machine.write("etc/cron.d/second", "@daily root echo c\n")
    machine(*MOVE)
    watcher_uuid = machine.jobs()[WATCHER]["uuid"]
    resolved = []
    resolve = jobs.resolve

    async def recording_resolve(*arguments):
        job = await resolve(*arguments)
        resolved.append(job.uuid)
        return job

    def assert_watcher_fails():
        with monkeypatch.context() as patch:
            patch.setenv("EVERBELL_JOB_UUID", watcher_uuid)
            assert_check_fails(machine)

    monkeypatch.setattr(jobs, "resolve", recording_resolve)

    # Two lines are gone, and the user settles one of them.
    first.unlink()
    assert_watcher_fails()
    machine("job", "disable", "first-echo-a")
    assert_watcher_fails()

    # A third line is back, and a person runs the check.
    second.write_text("@daily root echo c\n")
    assert_check_fails(machine)
    assert "to let cron do the work instead" in machine.cli.err
    assert resolved == [], "neither a settled problem nor a person's check is news"

    # The watcher sees that line twice, and resolves itself once.
    assert_watcher_fails()
    assert_watcher_fails()
    assert resolved == [watcher_uuid]


# --- differences from cron and systemd ------------------------------------------------------------


def test_managed_files_are_named_with_the_options_that_exclude_them(machine):
    marks = (
        "Ansible: a", " Ansible managed", " Puppet Name: a", " Chef Name: a", " Generated by Chef.",
        " Lines below here are managed by Salt, do not edit",
    )  # fmt: skip
    for number, mark in enumerate(marks):
        machine.write(f"etc/cron.d/f{number}", f"#{mark}\n@daily root echo {number}\n")
    machine.write("etc/cron.d/own", "# order salt for the chef\n@daily root echo 6\n")
    machine.timer("report", "# This file is managed by Puppet\nOnCalendar=daily")
    advised_options = " ".join(re.findall(r"or add (--exclude .*)", machine(*PLAN))).split()

    plan = machine(*PLAN, *advised_options)

    assert "plan: 1 added" in plan
    assert "own:2" in plan, "only the file that no tool manages is left"
    assert "manages" not in plan


@pytest.fixture
def usual_crontab(machine):
    """The header of `crontab -e`, a line that it must not name, and the jobs `flag` and `up`."""
    header = "# For more information see the manual pages of crontab(5) and cron(8)\n# \n"
    text = f"# Edit this file\n#\n{header}# m h  dom mon dow   command\n{LINE}"
    machine.write(f"{SPOOL}/root", f"{text}# flag\n@daily test -e /f && id\n# up\n@reboot id\n")


def test_the_differences_from_cron_are_named_before_the_question(machine, usual_crontab, cli):
    assert cli("import", "machine", "--move") == EXIT_USAGE, "it needs a confirmation"

    assert "--overlap allow" in cli.err
    assert "MAILTO" in cli.err
    assert "crontab -e" in cli.err
    assert "`TEST && COMMAND`" in cli.err  # a false test counts as a failure
    assert "check up" in cli.err  # a program that never ends belongs in a service


def test_the_advised_policies_give_the_behavior_of_cron(machine, usual_crontab):
    output = machine(*MOVE, "--overlap", "allow")

    [job] = [job for name, job in machine.jobs().items() if name.startswith("echo")]
    assert "cron's behavior" not in output
    assert job["overlap"] == "allow"
    assert job["misfire"]["window"] == 60


ODD_LINES = {
    "slash": "@daily echo slash \\\\;",
    "percent": "@daily echo percent +%F",
    "sunday": "0 0 * * mon-sun echo sunday",
    "flag": "@daily -n echo flag",
    "zone": "CRON_TZ=Pacific/Chatham\n@daily echo zone\nCRON_TZ=''",
    "delay": "RANDOM_DELAY=600\n@hourly echo delay",
}
"""Lines whose meaning depends on the cron, by the word that they print."""


@pytest.mark.parametrize(
    ("cron", "options", "moved", "is_percent_literal"),
    [
        ("debian", (), {"percent", "system"}, False),
        ("cronie", (), {"slash", "percent", "flag", "zone", "delay", "system"}, False),
        ("busybox", (), {"slash", "percent", "sunday"}, True),
        ("unknown", (), set(), False),
        ("unknown", ("--dialect", "debian"), {"percent", "system"}, False),
    ],
)
def test_lines_that_the_installed_cron_reads_differently_stay(
    machine, cron, options, moved, is_percent_literal
):
    machine.install(cron)
    user_file = machine.write(f"{SPOOL}/root", "\n".join([*ODD_LINES.values(), ""]))
    system_file = machine.write("etc/cron.d/old", "@daily root echo system\n")

    output = machine(*MOVE, *options)

    marked = re.findall(rf"{MARK}.*echo (\w+)", user_file.read_text() + system_file.read_text())
    has_literal_percent = "+%F" in str(machine.jobs())
    assert "stays: " in output
    assert set(marked) == moved
    assert has_literal_percent == is_percent_literal


def test_stored_jobs_that_may_differ_are_named_and_not_changed(machine):
    # An earlier release has moved `week`, which Debian's cron reads differently.
    machine.write(f"{SPOOL}/root", f"{LINE}# week\n{ODD_LINES['sunday']}\n")
    machine(*MOVE)
    pretend_an_earlier_release_moved(machine)
    machine.install("debian")

    # The same is true of `slash`. Its import warns, and an export leaves it out.
    copy = machine.write("srv/copy", f"# slash\n{ODD_LINES['slash']}\n")
    assert "as one backslash" in machine("import", "crontab", str(copy))
    assert "omitted: slash" in machine("export", "--crontab", "--system")
    stored = machine.jobs()

    # Doctor names both jobs, but the check raises no alarm.
    named = re.findall(r"  (\S+) may differ", doctor(machine))
    assert sorted(named) == ["slash", "week"]
    assert_check_passes(machine)

    # Accepting one ends its report, and changes no job.
    machine(*ACCEPT, "week")
    assert "week may differ" not in doctor(machine)
    assert machine.jobs() == stored


def test_cronie_runs_only_the_system_lines_of_root_with_an_expired_password(machine):
    machine.install("cronie")
    machine.write("etc/shadow", "root:x:0:0:99999:7:::\n")
    machine.write(f"{SPOOL}/root", LINE)
    machine.write("etc/cron.d/shop", "@daily root true\n")

    machine("import", "machine")

    assert list(machine.jobs()) == ["shop-true"]


def test_a_mount_is_not_called_a_service(machine):
    machine.timer("rotate", "OnCalendar=daily\n[Unit]\nRequiresMountsFor=/var/log")

    assert "doesn't wait for that mount" in machine(*PLAN)


def test_a_move_compares_its_zone_with_the_clock_of_the_machine(machine, monkeypatch):
    # /etc/localtime is a copy, so the name of its zone is unknown. Without TZ, a move is refused.
    monkeypatch.setattr("everbell.core.importing.ETC", machine.root / "etc")
    monkeypatch.delenv("TZ", raising=False)
    machine.timer("report")
    shutil.copy("/usr/share/zoneinfo/Asia/Tokyo", machine.root / "etc/localtime")
    assert machine.cli(*MOVE) == EXIT_USAGE
    assert machine.jobs() == {}

    # With another zone in TZ, the plan warns.
    monkeypatch.setenv("TZ", "America/Lima")
    assert "/etc/localtime" in machine(*PLAN)

    # With the machine's zone, the move gives no warning.
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    assert "/etc/localtime" not in machine(*MOVE)
    assert machine.jobs()["report"]["timezone"] == "Asia/Tokyo"


# --- jobs and holds that exist already ------------------------------------------------------------


def test_originals_find_their_jobs_after_the_machine_was_renamed(machine, monkeypatch):
    machine.fill()
    machine(*MOVE)
    first_ids = {job["id"] for job in machine.jobs().values()}
    monkeypatch.setenv("EVERBELL_NODE_HOST", "renamed")
    machine.fill()

    output = machine(*MOVE)

    assert "another owner" not in output
    assert_check_passes(machine)
    enabled_ids = {job["id"] for job in machine.jobs().values() if job["enabled"]}
    assert enabled_ids == first_ids


def test_a_new_file_never_gets_the_moved_job_of_another_file(machine):
    line = "0 1 * * * root echo dump\n"
    first = machine.write("etc/cron.d/a", f"DB=a\n{line}")
    machine("import", "crontab", str(first.parent))
    machine(*MOVE)
    machine.write("etc/cron.d/b", f"DB=b\n{line}")

    machine(*MOVE)

    databases = {job["action"]["env"].get("DB") for job in machine.jobs().values()}
    assert databases >= {"a", "b"}


def test_a_move_finds_the_jobs_of_an_import_that_named_the_user(machine):
    file = machine.write(f"{SPOOL}/root", LINE)
    machine("import", "crontab", str(file), "--user", "root")

    machine(*MOVE)

    assert set(machine.jobs()) == {"echo-dump-all", WATCHER}


def test_a_timer_stays_if_its_renamed_job_is_in_another_project(machine):
    machine("project", "create", "shop")
    machine.timer("report")
    machine(*MOVE, "--project", "shop")
    machine("job", "edit", "report", "--name", "sales", "--project", "shop")
    machine.timer("report")

    output = machine(*MOVE)

    assert "another project" in output
    assert set(machine.jobs()) == {"sales", WATCHER}


def test_the_plan_says_that_a_hold_will_stop_the_moved_work(machine):
    machine.timer("report")
    machine("project", "create", "shop")

    # Hold 1 only affects a move into its project.
    machine("hold", "project", "shop")
    assert "hold 1 " not in machine(*PLAN)
    assert "hold 1 " in machine(*PLAN, "--project", "shop")

    # Hold 2 affects every move.
    machine("hold", "all")
    assert "hold 2 " in machine(*PLAN)
