"""What a move says before it asks, and what it notices afterwards."""

import json
import re
import shlex
import shutil

import pytest

from everbell.cli.importing.moving import originals, record
from everbell.cli.server import service_unit
from everbell.compat.crontab.moved import MARK
from everbell.usecases.jobs import jobs
from support.machines.fake_machine import MOVE, SPOOL, UNITS, fake_machine
from support.processes.flushes import Flushes

pytestmark = pytest.mark.requires("root")
CHECK, PLAN = ("doctor", "--moved"), ("import", "machine", "--dry-run")
WATCHER = "check-moved-originals"
LINE = "0 1 * * * echo dump all\n"
DROP_IN = f"{UNITS}/report.timer.d/zz-moved-to-everbell.conf"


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


def advice(machine):
    """Return the commands that the failing check offers."""
    assert machine.cli(*CHECK) == 1
    commands = re.findall(r"`everbell ([^`]+)`", machine.cli.err)
    return [shlex.split(text) + ["--yes"] * ("--move" in text) for text in commands]


def doctor(machine):
    machine.cli("doctor")
    return machine.cli.out


def as_an_earlier_move(machine):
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


def test_a_restored_timer_is_flushed(machine, monkeypatch):
    machine.timer("report")
    machine(*MOVE)
    [timer] = record.load()
    flushes = Flushes(machine.root / UNITS, monkeypatch)

    originals.switch_on(timer, timer.jobs)

    assert flushes.missing() == []


@pytest.mark.parametrize("choice", [0, 1])
@pytest.mark.parametrize(
    ("text", "said"),
    [
        (MARK + LINE + LINE, "may run twice"),
        (LINE.replace("0 1", "5 2"), "may run twice"),
        (f"#{LINE}", "gone"),
        (None, "gone"),
    ],
)
def test_each_offered_command_settles_a_changed_crontab(machine, text, said, choice):
    file = machine.write(f"{SPOOL}/daemon", f"# dump\n{LINE}", "daemon")
    machine(*MOVE)
    machine("job", "edit", "dump", "--name", "renamed")
    machine(*CHECK)
    file.write_text(text) if text else file.unlink()
    command = advice(machine)[choice]
    assert said in machine.cli.err
    machine(*command)
    machine(*CHECK)
    assert machine.jobs()["renamed"]["enabled"] == ("disable" not in command)


def test_a_line_is_still_watched_after_its_removal_was_accepted(
    machine, tmp_path_factory, monkeypatch
):
    machine.install("debian")
    similar = LINE.replace("all", "all \\\\")
    file = machine.write(f"{SPOOL}/root", LINE + similar)
    machine(*MOVE)
    monkeypatch.chdir(tmp_path_factory.mktemp("agent"))  # without a database
    assert machine.cli("import", "machine", "--accept", str(file)) == 2
    file.write_text(similar)
    assert advice(machine)[1] == ["import", "machine", "--accept", str(file)]
    assert "can't see a disabled job" in machine.cli.err
    machine("import", "machine", "--accept", str(file))
    machine(*CHECK)
    file.write_text(LINE)
    assert machine.cli(*CHECK) == 1


def test_a_timer_is_blocked_and_watched(machine):
    machine.timer("report")
    machine(*MOVE)
    assert "ConditionPathExists=!/\n" in (machine.root / DROP_IN).read_text()
    machine.timer("report", "OnCalendar=hourly")
    machine(*advice(machine)[0])
    assert not machine.jobs()["report"].get("check"), "the job doesn't get the false condition"
    machine(*CHECK)
    (machine.root / UNITS / "report.timer").unlink()
    machine(*advice(machine)[1])
    machine(*CHECK)


def test_doctor_offers_the_job_for_an_earlier_move(machine):
    machine.timer("report")
    machine(*MOVE)
    as_an_earlier_move(machine)
    shutil.rmtree((machine.root / DROP_IN).parent)
    assert "`everbell import machine --move` adds one" in doctor(machine)
    assert WATCHER in machine(*PLAN)
    assert list(machine.jobs()) == ["report"]
    machine(*MOVE)
    action = machine.jobs()[WATCHER]["action"]
    assert action["user"] == "root"
    assert (machine.root / DROP_IN).exists()
    assert "needs attention" in machine(*action["argv"][1:])
    machine("job", "edit", WATCHER, "--name", "mine")
    machine.timer("report")
    machine(*MOVE)
    assert sorted(machine.jobs()) == ["mine", "report"]
    assert "adds one" not in doctor(machine)


@pytest.mark.parametrize(
    ("user", "switches", "why"),
    [("everbell", "no", "as root"), ("everbell", "yes", "--no-sandbox")],
)
def test_the_plan_says_why_no_job_can_watch(machine, monkeypatch, user, switches, why):
    unit = machine.write("everbell.service", "# The sandbox.")
    monkeypatch.setattr(service_unit, "NODE", service_unit.NODE._replace(unit=unit))
    machine.node["labels"] = [f"user={user}", f"everbell.switches-users={switches}"]
    machine.timer("report")
    assert re.search(f"no job will notice .*{why}", machine(*MOVE))
    assert list(machine.jobs()) == ["report"]


def test_managed_files_are_named_with_the_options_that_exclude_them(machine):
    marks = (
        "Ansible: a", " Ansible managed", " Puppet Name: a", " Chef Name: a", " Generated by Chef.",
        " Lines below here are managed by Salt, do not edit", " order salt for the chef",
    )  # fmt: skip
    for number, mark in enumerate(marks):
        machine.write(f"etc/cron.d/f{number}", f"#{mark}\n@daily root echo {number}\n")
    machine.timer("report", "# This file is managed by Puppet\nOnCalendar=daily")
    options = " ".join(re.findall(r"or add (--exclude .*)", machine(*PLAN))).split()
    said = machine(*PLAN, *options)
    assert "plan: 1 added" in said
    assert "f6:2" in said
    assert "manages" not in said


def test_the_differences_from_cron_are_named_before_the_question(machine):
    header = "# For more information see the manual pages of crontab(5) and cron(8)\n# \n"
    text = f"# Edit this file\n#\n{header}# m h  dom mon dow   command\n{LINE}"
    machine.write(f"{SPOOL}/root", f"{text}# flag\n@daily test -e /f && id\n# up\n@reboot id\n")
    assert machine.cli(*MOVE[:-1]) == 2
    for words in (
        "--overlap allow",
        "--misfire skip",
        "MAILTO",
        "crontab -e",
        "`&&`: flag",
        "check up",
    ):
        assert words in machine.cli.err
    assert "cron's behavior" not in machine(*MOVE, "--overlap", "allow", "--misfire", "skip")
    [job] = [job for name, job in machine.jobs().items() if name.startswith("echo")]
    assert job["overlap"] == "allow"
    assert job["misfire"]["policy"] == "skip"


def test_originals_find_their_jobs_after_the_machine_was_renamed(machine, monkeypatch):
    machine.fill()
    machine(*MOVE)
    ids = {job["id"] for job in machine.jobs().values()}
    monkeypatch.setenv("EVERBELL_NODE_HOST", "renamed")
    machine.fill()
    assert "another owner" not in machine(*MOVE)
    machine(*CHECK)
    assert {job["id"] for job in machine.jobs().values() if job["enabled"]} == ids


ODD = {
    "slash": "@daily echo slash \\\\;",
    "percent": "@daily echo percent +%F",
    "sunday": "0 0 * * mon-sun echo sunday",
    "flag": "@daily -n echo flag",
    "zone": "CRON_TZ=Pacific/Chatham\n@daily echo zone\nCRON_TZ=''",
    "delay": "RANDOM_DELAY=600\n@daily echo delay",
}


@pytest.mark.parametrize(
    ("cron", "options", "moved"),
    [
        ("debian", (), {"percent", "system"}),
        ("cronie", (), {*ODD, "system"} - {"sunday"}),
        ("busybox", (), {"slash", "percent", "sunday"}),
        ("unknown", (), set()),
        ("unknown", ("--dialect", "debian"), {"percent", "system"}),
    ],
)
def test_lines_that_the_installed_cron_reads_differently_stay(machine, cron, options, moved):
    machine.install(cron)
    files = [
        machine.write(f"{SPOOL}/root", "\n".join([*ODD.values(), ""])),
        machine.write("etc/cron.d/old", "@daily root echo system\n"),
    ]
    assert "stays: " in machine(*MOVE, *options)
    assert (
        set(re.findall(rf"{MARK}.*echo (\w+)", "".join(file.read_text() for file in files)))
        == moved
    )
    assert ("+%F" in str(machine.jobs())) == (cron == "busybox")


def test_stored_jobs_that_may_differ_are_named_and_not_changed(machine):
    machine.write(f"{SPOOL}/root", f"{LINE}# week\n{ODD['sunday']}\n")
    machine(*MOVE)
    as_an_earlier_move(machine)
    machine.install("debian")
    copy = machine.write("srv/copy", f"# slash\n{ODD['slash']}\n")
    assert "as one backslash" in machine("import", "crontab", str(copy))
    assert "omitted: slash" in machine("export", "--crontab", "--system")
    stored = machine.jobs()
    assert sorted(re.findall(r"  (\S+) may differ", doctor(machine))) == ["slash", "week"]
    machine(*CHECK)
    machine("import", "machine", "--accept", "week")
    assert "week may differ" not in doctor(machine)
    assert machine.jobs() == stored


def test_cronie_runs_the_system_lines_of_root_with_an_expired_password(machine):
    machine.install("cronie")
    machine.write("etc/shadow", "root:x:0:0:99999:7:::\n")
    machine.write(f"{SPOOL}/root", LINE)
    machine.write("etc/cron.d/shop", "@daily root true\n")
    machine("import", "machine")
    assert list(machine.jobs()) == ["shop-true"]


def test_a_mount_is_not_called_a_service(machine):
    machine.timer("rotate", "OnCalendar=daily\n[Unit]\nRequiresMountsFor=/var/log")
    assert "doesn't wait for that mount" in machine(*PLAN)


def test_the_check_fails_without_its_record(machine):
    assert machine.cli(*CHECK) == 1
    assert "no record of a move" not in doctor(machine)


def test_a_further_change_makes_the_failure_of_the_check_new_again(machine, monkeypatch):
    first = machine.write("etc/cron.d/first", "@daily root echo a\n@daily root echo b\n")
    second = machine.write("etc/cron.d/second", "@daily root echo c\n")
    machine(*MOVE)
    uuid = machine.jobs()[WATCHER]["uuid"]
    resolved = []
    resolve = jobs.resolve

    async def watched_resolve(*arguments):
        job = await resolve(*arguments)
        resolved.append(job.uuid)
        return job

    def check_as_the_job():
        with monkeypatch.context() as patch:
            patch.setenv("EVERBELL_JOB_UUID", uuid)
            assert machine.cli(*CHECK) == 1

    monkeypatch.setattr(jobs, "resolve", watched_resolve)
    first.unlink()
    check_as_the_job()
    machine("job", "disable", "first-echo-a")
    check_as_the_job()
    second.write_text("@daily root echo c\n")
    assert machine.cli(*CHECK) == 1
    assert "to let cron do the work instead" in machine.cli.err
    assert resolved == [], "neither a settled problem nor a person's check is news"
    check_as_the_job()
    check_as_the_job()
    assert resolved == [uuid]


def test_a_new_file_never_gets_the_moved_job_of_another_file(machine):
    line = "0 1 * * * root echo dump\n"
    first = machine.write("etc/cron.d/a", f"DB=a\n{line}")
    machine("import", "crontab", str(first.parent))
    machine(*MOVE)
    machine.write("etc/cron.d/b", f"DB=b\n{line}")
    machine(*MOVE)
    assert {job["action"]["env"].get("DB") for job in machine.jobs().values()} >= {"a", "b"}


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
    assert "another project" in machine(*MOVE)
    assert set(machine.jobs()) == {"sales", WATCHER}


def test_the_plan_names_imported_jobs_that_would_repeat_a_timer(machine):
    machine.timer("report")
    machine.timer("dump", "OnCalendar=1:10\nOnCalendar=2:20")
    machine("import", "systemd")
    machine("job", "edit", "report", "--name", "sales")
    machine.write(f"{UNITS}/dump.timer", "[Timer]\nOnCalendar=2:20\n")
    said = machine(*PLAN)
    assert "`sales` has the same command and schedule as `report`" in said
    assert "`dump-2` still runs" in said


def test_a_move_compares_its_zone_with_the_clock_of_the_machine(machine, monkeypatch):
    monkeypatch.setattr("everbell.core.importing.ETC", machine.root / "etc")
    monkeypatch.delenv("TZ", raising=False)
    machine.timer("report")
    shutil.copy("/usr/share/zoneinfo/Asia/Tokyo", machine.root / "etc/localtime")
    assert machine.cli(*MOVE) == 2
    assert not machine.jobs()
    monkeypatch.setenv("TZ", "America/Lima")
    assert "/etc/localtime" in machine(*PLAN)
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    assert "/etc/localtime" not in machine(*MOVE)
    assert machine.jobs()["report"]["timezone"] == "Asia/Tokyo"


def test_the_plan_says_that_a_hold_will_stop_the_moved_work(machine):
    machine.timer("report")
    machine("project", "create", "shop")
    machine("hold", "project", "shop")
    assert "hold 1 " not in machine(*PLAN)
    assert "hold 1 " in machine(*PLAN, "--project", "shop")
    machine("hold", "all")
    assert "hold 2 " in machine(*PLAN)
