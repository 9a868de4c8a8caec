"""Crontabs that repeat a line below changing variables: each command runs exactly once.

A *move* turns each line into a job, and comments the line out with a mark. An uninstall removes the
marks from the lines of enabled jobs. Most tests move `PAIR`, which has the same line below DB=old
and below DB=new. `machine(...)` runs a command that must succeed, and returns its output;
`machine.cli(...)` returns the exit code.
"""

import json
import random
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from everbell.cli.importing import import_machine
from everbell.cli.messages import EXIT_CONFLICT, EXIT_FAILED, EXIT_OK
from everbell.cli.server import service_uninstall_plan, service_unit
from everbell.compat.crontab.moved import MARK
from everbell.importing import locations, record
from support.effort import EFFORT
from support.machines.fake_machine import MOVE, SPOOL, fake_machine
from support.versions import releases

pytestmark = pytest.mark.requires("root")
PURGE = "0 1 * * * echo purge\n"
LATER_PURGE = "5 1 * * * echo purge\n"
REPORT = "0 2 * * * echo report\n"
MARKED = MARK + PURGE
PAIR = f"DB=old\n{PURGE}DB=new\n{PURGE}"
CHECK_MOVE = ("doctor", "--moved")
UNINSTALL = ("service", "uninstall", "--yes")
# Runs a command of release 1.4 on the fake machine.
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


def move_crontab(machine, text):
    file = machine.write(f"{SPOOL}/root", text)
    machine(*MOVE)
    return file


def work_in_cron(text):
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
    """Return a job's command and its value of DB."""
    return job["action"]["argv"][2], job["action"]["env"].get("DB")


def work_in_everbell(machine):
    return Counter(work_of(job) for job in machine.jobs().values() if job["enabled"])


def work_by(field, machine):
    return {job[field]: work_of(job) for job in machine.jobs().values()}


def disable_job(machine, *, database):
    [name] = [name for name, job in machine.jobs().items() if work_of(job)[1] == database]
    machine("job", "disable", name)


def random_lines(rng, count):
    choices = [PURGE, PURGE, PURGE, REPORT, "DB=a\n", "DB=b\n", "DB=c\n"]
    # Debian's cron ignores RANDOM_DELAY, so the lines below it stay in the crontab.
    choices.append(rng.choice(["RANDOM_DELAY=10\n", "RANDOM_DELAY=0\n"]))
    return "".join(rng.choices(choices, k=count))


def append_random_lines(rng, file, round_number):
    """Return the work that the new lines add."""
    before = file.read_text()
    # With its own value of ROUND, an added line isn't a moved one that has come back.
    after = f"{before}ROUND={round_number}\n{PURGE}{random_lines(rng, 8)}"
    file.write_text(after)
    return work_in_cron(after) - work_in_cron(before)


def stop_random_jobs(rng, machine):
    """Disable or delete some enabled jobs; return their work."""
    stopped = Counter()
    for name, job in machine.jobs().items():
        if job["enabled"] and rng.random() < 0.3:
            machine("job", *rng.choice([("disable", name), ("delete", name, "--yes")]))
            stopped[work_of(job)] += 1
    return stopped


@pytest.mark.parametrize("seed", range(6 * EFFORT))
def test_each_command_runs_once_with_its_variables(machine, seed):
    rng = random.Random(seed)
    file = machine.write(f"{SPOOL}/root", "")
    wanted_work = Counter()

    for round_number in range(rng.randint(1, 3)):
        # After each move, cron and Everbell together run every wanted command once.
        wanted_work += append_random_lines(rng, file, round_number)
        machine(*MOVE)
        assert machine.cli(*CHECK_MOVE) == EXIT_OK, machine.cli.err
        assert work_in_cron(file.read_text()) + work_in_everbell(machine) == wanted_work

        # A person stops some jobs, and may add a variable above all lines.
        wanted_work -= stop_random_jobs(rng, machine)
        if rng.random() < 0.5:
            file.write_text(f"EDIT{round_number}=1\n{file.read_text()}")

    # After the uninstall, cron alone runs them.
    machine(*UNINSTALL)
    assert work_in_cron(file.read_text()) == wanted_work
    assert work_in_everbell(machine) == Counter()


def test_a_line_that_cannot_move_stays_active_beside_its_moved_twin(machine):
    text = f"{PURGE}RANDOM_DELAY=10\n{PURGE}"

    file = move_crontab(machine, text)
    assert file.read_text() == f"{MARKED}RANDOM_DELAY=10\n{PURGE}"
    assert machine.cli(*CHECK_MOVE) == EXIT_OK, machine.cli.err

    machine(*UNINSTALL)
    assert file.read_text() == text


EDITS_AND_RESULTS = {
    "no edit": (f"DB=old\n{MARKED}DB=new\n{MARKED}", f"DB=old\n{MARKED}DB=new\n{PURGE}"),
    "both values changed": (f"DB=x\n{MARKED}DB=y\n{MARKED}", f"DB=x\n{MARKED}DB=y\n{PURGE}"),
    "lines swapped": (f"DB=new\n{MARKED}DB=old\n{MARKED}", f"DB=new\n{PURGE}DB=old\n{MARKED}"),
    "the disabled job's line removed": (f"DB=new\n{MARKED}", f"DB=new\n{PURGE}"),
    "the disabled job's line removed, and a third one added": (
        f"DB=new\n{MARKED}DB=x\n{PURGE}",
        f"DB=new\n{PURGE}DB=x\n{PURGE}",
    ),
    "a third line added on top": (
        f"{PURGE}DB=old\n{MARKED}DB=new\n{MARKED}",
        f"{PURGE}DB=old\n{MARKED}DB=new\n{PURGE}",
    ),
}


@pytest.mark.parametrize("edit", EDITS_AND_RESULTS)
def test_the_line_of_the_enabled_job_is_restored_after_edits(machine, edit):
    edited, restored = EDITS_AND_RESULTS[edit]
    file = move_crontab(machine, PAIR)
    disable_job(machine, database="old")
    file.write_text(edited)

    machine(*UNINSTALL)

    assert file.read_text() == restored


@pytest.mark.parametrize(
    "edited",
    [
        pytest.param(f"DB=old\n{MARKED}", id="removed"),
        pytest.param(f"DB=old\n{MARKED}DB=new\n{MARKED}{PURGE}", id="added again"),
    ],
)
def test_nothing_is_restored_if_the_line_of_the_enabled_job_is_gone_or_back(machine, edited):
    file = move_crontab(machine, PAIR)
    disable_job(machine, database="old")
    file.write_text(edited)

    machine(*UNINSTALL)

    assert file.read_text() == edited


def test_an_unclear_line_is_reported_and_never_guessed(machine):
    # One marked line is left, below a value of DB that neither job has.
    file = move_crontab(machine, PAIR)
    disable_job(machine, database="old")
    edited = f"DB=x\n{MARKED}{PURGE}"
    file.write_text(edited)

    # The check and another move report it.
    assert machine.cli(*CHECK_MOVE) == EXIT_FAILED
    assert "it is unclear" in machine.cli.err
    assert "can't be told from" in machine(*MOVE)

    # An uninstall changes nothing.
    assert machine.cli(*UNINSTALL) == EXIT_CONFLICT
    assert "nothing was changed" in machine.cli.err
    assert file.read_text() == edited
    assert work_in_everbell(machine).total() == 1

    # It works once a person has removed the marked line.
    file.write_text(f"DB=x\n{PURGE}")
    assert machine.cli(*UNINSTALL) == EXIT_OK, machine.cli.err


@pytest.mark.parametrize("returned", [PURGE, MARKED + PURGE], ids=["unmarked", "added again"])
def test_a_line_that_comes_back_finds_its_own_job(machine, returned):
    file = move_crontab(machine, PAIR)
    jobs_before = work_by("uuid", machine)
    file.write_text(f"DB=old\n{MARKED}DB=new\n{returned}")
    assert machine.cli(*CHECK_MOVE) == EXIT_FAILED

    machine(*MOVE)
    assert machine.cli(*CHECK_MOVE) == EXIT_OK, machine.cli.err
    assert work_by("uuid", machine) == jobs_before

    machine(*UNINSTALL)
    assert work_in_cron(file.read_text()) == work_in_cron(PAIR)


def move_with_1_4(machine, text):
    """Start again with a directory of release 1.4, and let that release move a crontab."""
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
    reports = f"{REPORT}RANDOM_DELAY=10\n{REPORT}"
    file = move_with_1_4(machine, PAIR + reports)
    disable_job(machine, database="old")

    # That release has also marked the last line, which has no job. So the uninstall refuses.
    assert machine.cli(*UNINSTALL) == EXIT_CONFLICT
    assert "echo-report" in machine.cli.err

    # It works once a person has removed the marks of both reports.
    file.write_text(file.read_text().replace(MARK + REPORT, REPORT))
    machine(*UNINSTALL)
    assert file.read_text() == f"DB=old\n{MARKED}DB=new\n{PURGE}{reports}"


def make_record_old():
    """Remove what the record of a move says about identical lines, as before release 1.5."""
    record_file = record.directory() / "record.json"
    [original] = json.loads(record_file.read_text())
    original.pop("copies", None)
    for job in original["jobs"]:
        job.pop("occurrence", None)
    record_file.write_text(json.dumps([original]))


def test_an_old_record_finds_a_line_after_an_edit_by_the_backup_of_the_crontab(machine):
    file = move_crontab(machine, PAIR)
    make_record_old()
    disable_job(machine, database="old")
    file.write_text(f"DB=new\n{MARKED}")

    machine(*UNINSTALL)

    assert work_in_cron(file.read_text()) == {("echo purge", "new"): 1}


def test_an_old_record_finds_unedited_lines_without_the_backup_of_the_crontab(machine):
    file = move_crontab(machine, PAIR)
    make_record_old()
    disable_job(machine, database="old")
    shutil.rmtree(record.directory() / "copies")

    machine(*UNINSTALL)

    assert work_in_cron(file.read_text()) == {("echo purge", "new"): 1}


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
    jobs_before = work_by("name", machine)
    file.write_text(f"DB=new\n{PURGE}DB=old\n{PURGE}{PURGE}")

    output = machine("import", "crontab", str(file))

    assert "has the same line and variables" in output
    jobs_after = work_by("name", machine)
    assert jobs_before.items() < jobs_after.items(), "the third line only adds a job"


def test_importing_again_without_a_zone_keeps_the_zone(machine, monkeypatch):
    def zones_after_import(text, *options):
        machine("import", "crontab", str(machine.write("srv/crontab", text)), *options)
        return [job["timezone"] for _, job in sorted(machine.jobs().items())]

    monkeypatch.setenv("TZ", "UTC")

    assert zones_after_import(PURGE, "--tz", "Asia/Tokyo") == ["Asia/Tokyo"]
    assert zones_after_import(PURGE + REPORT) == ["Asia/Tokyo", "Asia/Tokyo"]
    assert zones_after_import(f"{PURGE}CRON_TZ=UTC\n{REPORT}") == ["Asia/Tokyo", "UTC"]
    assert zones_after_import(PURGE + REPORT, "--tz", "UTC") == ["UTC", "UTC"]


@pytest.mark.parametrize("line", [PURGE, LATER_PURGE], ids=["same time", "edited time"])
@pytest.mark.parametrize(
    ("variables", "old_line", "new_line", "enabled_jobs"),
    [
        ("DB=new\n", "gone", "back", 1),
        ("PATH=/x\nDB=new\n", "gone", "back", 1),
        ("PATH=/x\nDB=old\n", "back", "gone", 1),
        ("DB=x\n", "unclear", "unclear", 0),
    ],
)
def test_the_variables_decide_whose_line_is_left(
    machine, line, variables, old_line, new_line, enabled_jobs
):
    file = move_crontab(machine, PAIR)
    file.write_text(variables + line)

    found = locations.locate(str(file), file.read_bytes())
    states = [location.state for location in found.values()]
    assert states == [old_line, new_line]

    # An uninstall leaves the file alone. Only a job whose line is gone stays enabled.
    machine(*UNINSTALL)
    assert file.read_text() == variables + line
    assert work_in_everbell(machine).total() == enabled_jobs


@pytest.mark.parametrize("line", [PURGE, LATER_PURGE], ids=["same time", "edited time"])
def test_a_move_leaves_an_active_line_until_its_job_is_clear(machine, line):
    file = move_crontab(machine, PAIR)

    file.write_text(f"DB=x\n{line}")
    assert "can't be told from" in machine(*MOVE)
    assert file.read_text() == f"DB=x\n{line}"

    file.write_text(f"DB=new\n{line}")
    machine(*MOVE)
    assert file.read_text() == f"DB=new\n{MARK}{line}"


def test_a_single_import_leaves_the_job_of_a_marked_line_alone(machine):
    file = move_crontab(machine, f"DB=old\n{PURGE}")
    file.write_text(f"DB=old\n{MARKED}DB=new\n{PURGE}")

    machine("import", "crontab", str(file))

    assert work_in_everbell(machine) == {("echo purge", "old"): 1, ("echo purge", "new"): 1}


def test_a_line_below_a_variable_that_is_not_utf_8_stays(machine):
    file = machine.write(f"{SPOOL}/root", f"DB=old\nDB=caf\xe9\n{PURGE}DB=new\n{PURGE}")

    machine(*MOVE, "--skip-bad")

    assert work_in_everbell(machine) == {("echo purge", "new"): 1}
    assert work_in_cron(file.read_text("latin-1")) == {("echo purge", "caf\xe9"): 1}
