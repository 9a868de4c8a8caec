"""Crontabs that repeat a line below changing variables: each command runs exactly once."""

import json
import random
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from everbell.cli.importing import import_machine
from everbell.cli.importing.moving import locations, record
from everbell.cli.server import service_uninstall_plan, service_unit
from everbell.compat.crontab.moved import MARK
from support.effort import EFFORT
from support.machines.fake_machine import MOVE, SPOOL, fake_machine
from support.versions import releases

pytestmark = pytest.mark.requires("root")
PURGE = "0 1 * * * echo purge\n"
REPORT = "0 2 * * * echo report\n"
OFF = MARK + PURGE
PAIR = f"DB=old\n{PURGE}DB=new\n{PURGE}"
CHECK = ("doctor", "--moved")
UNINSTALL = ("service", "uninstall", "--yes")
RELEASED_MOVE = """
import pathlib, sys
from everbell.cli.importing import import_machine, import_systemd
from everbell.cli.importing.moving import originals, record
from everbell.cli.main import main
from everbell.compat.crontab import environment, files
from everbell.compat.systemd import units

root = record.ROOT = environment.ROOT = pathlib.Path(sys.argv[1])
files.ETC = root / "etc"
units.SYSTEM = (root / "etc",)
import_systemd.DEFAULT = root / "etc/systemd/system"
originals.wait_for_quiet = lambda: None
import_machine._runner = lambda *_: {"roles": ["worker"]}
main(sys.argv[2:])
"""


@pytest.fixture
def machine(cli, cron_root, tmp_path, monkeypatch):
    """A machine with Debian's cron, whose service is the working directory."""
    monkeypatch.setattr(import_machine, "_runner", lambda *_: {"roles": ["worker"]})
    service = service_unit.NODE._replace(unit=cron_root / "no.service", home=tmp_path)
    monkeypatch.setattr(service_unit, "NODE", service)
    monkeypatch.setattr(service_uninstall_plan, "_stop_steps", lambda *_, **__: [])
    monkeypatch.setattr(service_uninstall_plan, "_remove_steps", lambda *_, **__: [])
    machine = fake_machine(cli, cron_root, monkeypatch)
    machine.install("debian")
    return machine


def moved(machine, text):
    file = machine.write(f"{SPOOL}/root", text)
    machine(*MOVE)
    return file


def in_cron(text):
    """Count the commands that cron runs, each with its value of DB."""
    work = Counter()
    database = None
    for line in text.splitlines():
        if line.startswith("DB="):
            database = line.removeprefix("DB=")
        elif line.startswith("0 "):
            work[line.split(maxsplit=5)[5], database] += 1
    return work


def work_of(job):
    return job["action"]["argv"][2], job["action"]["env"].get("DB")


def in_everbell(machine):
    return Counter(work_of(job) for job in machine.jobs().values() if job["enabled"])


def disable(machine, database):
    [name] = [name for name, job in machine.jobs().items() if work_of(job)[1] == database]
    machine("job", "disable", name)


def random_lines(rng, count):
    choices = [PURGE, PURGE, PURGE, REPORT, "DB=a\n", "DB=b\n", "DB=c\n"]
    # Debian's cron ignores RANDOM_DELAY, so the lines below it stay in the crontab.
    choices.append(rng.choice(["RANDOM_DELAY=10\n", "RANDOM_DELAY=0\n"]))
    return "".join(rng.choices(choices, k=count))


@pytest.mark.parametrize("seed", range(6 * EFFORT))
def test_each_command_runs_once_with_its_variables(machine, seed):
    rng = random.Random(seed)
    file = machine.write(f"{SPOOL}/root", "")
    expected = Counter()
    for round_number in range(rng.randint(1, 3)):
        # With its own value of ROUND, an added line isn't a moved one that has come back.
        added = f"ROUND={round_number}\n{PURGE}{random_lines(rng, 8)}"
        before = file.read_text()
        file.write_text(before + added)
        expected += in_cron(before + added) - in_cron(before)
        machine(*MOVE)
        machine(*CHECK)
        assert in_cron(file.read_text()) + in_everbell(machine) == expected
        for name, job in machine.jobs().items():
            if job["enabled"] and rng.random() < 0.3:
                machine("job", *rng.choice([("disable", name), ("delete", name, "--yes")]))
                expected -= Counter([work_of(job)])
        if rng.random() < 0.5:
            file.write_text(f"EDIT{round_number}=1\n{file.read_text()}")
    machine(*UNINSTALL)
    assert in_cron(file.read_text()) == expected
    assert in_everbell(machine) == Counter()


def test_a_line_that_stays_is_left_active(machine):
    text = f"{PURGE}RANDOM_DELAY=10\n{PURGE}"
    file = moved(machine, text)
    assert file.read_text() == MARK + text
    machine(*CHECK)
    machine(*UNINSTALL)
    assert file.read_text() == text


@pytest.mark.parametrize(
    ("edited", "restored"),
    [
        (f"DB=old\n{OFF}DB=new\n{OFF}", f"DB=old\n{OFF}DB=new\n{PURGE}"),
        (f"DB=x\n{OFF}DB=y\n{OFF}", f"DB=x\n{OFF}DB=y\n{PURGE}"),
        (f"DB=new\n{OFF}DB=old\n{OFF}", f"DB=new\n{PURGE}DB=old\n{OFF}"),
        (f"DB=new\n{OFF}", f"DB=new\n{PURGE}"),
        (f"DB=old\n{OFF}", None),
        (f"DB=new\n{OFF}DB=x\n{PURGE}", f"DB=new\n{PURGE}DB=x\n{PURGE}"),
        (f"{PURGE}DB=old\n{OFF}DB=new\n{OFF}", f"{PURGE}DB=old\n{OFF}DB=new\n{PURGE}"),
        (f"DB=old\n{OFF}DB=new\n{OFF}{PURGE}", None),
    ],
)
def test_the_line_of_the_enabled_job_is_restored_after_edits(machine, edited, restored):
    file = moved(machine, PAIR)
    disable(machine, "old")
    file.write_text(edited)
    machine(*UNINSTALL)
    assert file.read_text() == (restored or edited)


def test_an_unclear_line_is_reported_and_never_guessed(machine):
    file = moved(machine, PAIR)
    disable(machine, "old")
    edited = f"DB=x\n{OFF}{PURGE}"
    file.write_text(edited)
    assert machine.cli(*CHECK) == 1
    assert "it is unclear" in machine.cli.err
    assert "can't be told from" in machine(*MOVE)
    assert machine.cli(*UNINSTALL) == 6
    assert "nothing was changed" in machine.cli.err
    assert file.read_text() == edited
    assert in_everbell(machine).total() == 1
    file.write_text(f"DB=x\n{PURGE}")
    machine(*UNINSTALL)


@pytest.mark.parametrize("returned", [PURGE, OFF + PURGE])
def test_a_line_that_comes_back_finds_its_own_job(machine, returned):
    file = moved(machine, PAIR)
    before = {job["uuid"]: work_of(job) for job in machine.jobs().values()}
    file.write_text(f"DB=old\n{OFF}DB=new\n{returned}")
    assert machine.cli(*CHECK) == 1
    machine(*MOVE)
    machine(*CHECK)
    assert {job["uuid"]: work_of(job) for job in machine.jobs().values()} == before
    machine(*UNINSTALL)
    assert in_cron(file.read_text()) == in_cron(PAIR)


def move_with_1_4(machine, text):
    file = machine.write(f"{SPOOL}/root", text)
    [release] = [release for release in releases.RELEASES if release.commit.startswith("011b1ba1")]
    command = [sys.executable, "-P", "-c", RELEASED_MOVE, str(machine.root), *MOVE]
    for name in ("everbell.db", ".everbell", "everbell.toml"):
        Path(name).unlink(missing_ok=True)
    releases.ask(release, ["init ."], Path.cwd())
    subprocess.run(command, env=releases.environment(release), capture_output=True, check=True)
    assert "copies" not in json.loads((record.directory() / "record.json").read_text())[0]
    return file


def test_a_move_by_1_4_is_undone(machine):
    file = move_with_1_4(machine, f"{PAIR}{REPORT}RANDOM_DELAY=10\n{REPORT}")
    name = next(name for name, job in machine.jobs().items() if work_of(job)[1] == "old")
    machine("job", "disable", name)
    # That release has also switched off the last line, which has no job.
    assert machine.cli(*UNINSTALL) == 6
    assert "echo-report" in machine.cli.err
    file.write_text(file.read_text().replace(MARK + REPORT, REPORT))
    machine(*UNINSTALL)
    assert file.read_text() == f"DB=old\n{OFF}DB=new\n{PURGE}{REPORT}RANDOM_DELAY=10\n{REPORT}"


@pytest.mark.parametrize("has_copy", [True, False])
def test_a_record_without_occurrences_finds_its_lines(machine, has_copy):
    file = moved(machine, PAIR)
    record_file = record.directory() / "record.json"
    [original] = json.loads(record_file.read_text())
    original.pop("copies", None)
    for job in original["jobs"]:
        job.pop("occurrence", None)
    record_file.write_text(json.dumps([original]))
    disable(machine, "old")
    if has_copy:
        file.write_text(f"DB=new\n{OFF}")
    else:
        shutil.rmtree(record.directory() / "copies")
    machine(*UNINSTALL)
    assert in_cron(file.read_text()) == {("echo purge", "new"): 1}


def test_a_move_is_undone_however_its_configuration_was_named(machine, tmp_path):
    link = machine.root / "link"
    link.symlink_to(tmp_path)
    file = machine.write(f"{SPOOL}/root", PURGE)
    machine(*MOVE, "--config", f"{machine.root}/usr/../link/everbell.toml")
    machine(*UNINSTALL)
    assert file.read_text() == PURGE


def test_importing_again_keeps_identical_lines_with_their_jobs(machine):
    file = machine.write("srv/crontab", PAIR)
    assert "same line" not in machine("import", "crontab", str(file))
    before = {name: work_of(job) for name, job in machine.jobs().items()}
    file.write_text(f"DB=new\n{PURGE}DB=old\n{PURGE}{PURGE}")
    assert "has the same line and variables" in machine("import", "crontab", str(file))
    assert before.items() < {name: work_of(job) for name, job in machine.jobs().items()}.items()


def test_importing_again_without_a_zone_keeps_the_zone(machine, monkeypatch):
    def zones(text, *options):
        machine("import", "crontab", str(machine.write("srv/crontab", text)), *options)
        return [job["timezone"] for _, job in sorted(machine.jobs().items())]

    monkeypatch.setenv("TZ", "UTC")
    assert zones(PURGE, "--tz", "Asia/Tokyo") == ["Asia/Tokyo"]
    assert zones(PURGE + REPORT) == ["Asia/Tokyo", "Asia/Tokyo"]
    assert zones(f"{PURGE}CRON_TZ=UTC\n{REPORT}") == ["Asia/Tokyo", "UTC"]
    assert zones(PURGE + REPORT, "--tz", "UTC") == ["UTC", "UTC"]


@pytest.mark.parametrize("line", [PURGE, PURGE.replace("0 1", "5 1")])
@pytest.mark.parametrize(
    ("variables", "states"),
    [
        ("DB=new\n", ["gone", "back"]),
        ("PATH=/x\nDB=new\n", ["gone", "back"]),
        ("PATH=/x\nDB=old\n", ["back", "gone"]),
        ("DB=x\n", ["unclear", "unclear"]),
    ],
)
def test_the_variables_decide_whose_line_is_left(machine, line, variables, states):
    file = moved(machine, PAIR)
    file.write_text(variables + line)
    found = locations.locate(str(file), file.read_bytes())
    assert [place.state for place in found.values()] == states
    machine(*UNINSTALL)
    assert file.read_text() == variables + line
    assert in_everbell(machine).total() == states.count("gone")


@pytest.mark.parametrize("line", [PURGE, PURGE.replace("0 1", "5 1")])
def test_a_move_leaves_an_active_line_whose_job_is_unclear(machine, line):
    file = moved(machine, PAIR)
    file.write_text(f"DB=x\n{line}")
    assert "can't be told from" in machine(*MOVE)
    assert file.read_text() == f"DB=x\n{line}"
    file.write_text(f"DB=new\n{line}")
    machine(*MOVE)
    assert file.read_text() == f"DB=new\n{MARK}{line}"


def test_a_single_import_leaves_the_job_of_a_marked_line_alone(machine):
    file = moved(machine, f"DB=old\n{PURGE}")
    file.write_text(f"DB=old\n{OFF}DB=new\n{PURGE}")
    machine("import", "crontab", str(file))
    assert in_everbell(machine) == in_cron(PAIR)


def test_a_line_below_an_unreadable_variable_stays(machine):
    file = machine.write(f"{SPOOL}/root", f"DB=old\nDB=caf\xe9\n{PURGE}DB=new\n{PURGE}")
    machine(*MOVE, "--skip-bad")
    assert in_everbell(machine) == {("echo purge", "new"): 1}
    assert in_cron(file.read_text("latin-1")) == {("echo purge", "caf\xe9"): 1}
