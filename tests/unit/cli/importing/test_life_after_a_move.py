"""Changes to a moved machine: after each further move and the uninstall, nothing runs twice.

A *move* (`import machine --move`) replaces crontab lines and timers with jobs, and switches these
*originals* off. Each test starts after a move of four *tasks*: the lines `alpha`, `beta` and
`gamma` became the jobs `alpha-v1`, `beta-v1` and `shop-gamma-v1`, and the timer `delta` the job
`delta`. `machine(...)` runs a command, asserts that it succeeds, and returns its output.
"""

import contextlib
import random
import re
import shlex
from collections import Counter
from pathlib import Path
from unittest.mock import Mock

import pytest

from everbell.cli.importing import import_machine
from everbell.cli.messages import EXIT_FAILED, EXIT_OK
from everbell.cli.server import service_uninstall_plan, service_unit
from everbell.cli.server.service_host import Step, StepKind
from everbell.client.errors import Unreachable
from everbell.importing import record
from support.effort import EFFORT
from support.machines.fake_machine import MOVE, SPOOL, UNITS, Killed, fake_machine

pytestmark = pytest.mark.requires("root")
CRONTABS = {"alpha": f"{SPOOL}/daemon", "beta": f"{SPOOL}/daemon", "gamma": "etc/cron.d/shop"}
LINES = {
    "alpha": "0 1 * * * /bin/alpha --v1",
    "beta": "0 1 * * * /bin/beta --v1",
    "gamma": "0 1 * * * root /bin/gamma --v1",
}
TIMER = "delta"
TASKS = (*LINES, TIMER)


class Life:
    """A machine with the four tasks, and what its user has done to them."""

    def __init__(self, machine, monkeypatch):
        self.machine, self.monkeypatch = machine, monkeypatch
        self.step = 0  # counts the changes, which make new names and times from it
        self.disabled, self.deleted = set(), set()
        self.lines = dict(LINES)
        machine.write(CRONTABS["alpha"], f"{LINES['alpha']}\n{LINES['beta']}\n")
        machine.write(CRONTABS["gamma"], f"{LINES['gamma']}\n")
        self.timer_link = machine.timer(TIMER, "OnCalendar=1:0")

    def apply(self, change, *tasks):
        for task in tasks:
            self.step += 1
            change(self, task)

    def active_originals(self):
        """Count by task the lines that aren't commented out, and the timer if it is enabled."""
        text = "".join((self.machine.root / path).read_text() for path in set(CRONTABS.values()))
        tasks = Counter(re.findall(r"(?m)^[^#\n]*/bin/(\w+)", text))
        if self.timer_link.exists():
            tasks[TIMER] += 1
        return tasks

    def enabled_jobs(self):
        """Count the enabled jobs by task."""
        return Counter(task_of(job) for job in self.machine.jobs().values() if job["enabled"])

    def job_name(self, task):
        """Return the current name of a task's job; None if it is deleted."""
        jobs = self.machine.jobs()
        return next((name for name, job in jobs.items() if task_of(job) == task), None)


def task_of(job):
    return next(task for task in TASKS if task in str(job["action"]["argv"]))


@pytest.fixture
def machine(cli, cron_root, monkeypatch):
    monkeypatch.setattr(import_machine, "_runner", lambda *_: {"roles": ["worker"]})
    return fake_machine(cli, cron_root, monkeypatch)


@pytest.fixture
def life(machine, monkeypatch):
    life = Life(machine, monkeypatch)
    assert_move_leaves_only_jobs(life)
    return life


# --- changes: configuration management writes an original again, or a user changes a job ----------


def restore_original(life, task, timer_minute=0):
    if task == TIMER:
        life.timer_link.unlink(missing_ok=True)
        life.timer_link = life.machine.timer(task, f"OnCalendar=1:{timer_minute}")
        return
    file = life.machine.root / CRONTABS[task]
    others = [line for line in file.read_text().splitlines() if f"/bin/{task}" not in line]
    file.write_text("\n".join([*others, life.lines[task], ""]))


def restore_with_new_option(life, task):
    """The timer has no option, and gets a new time instead."""
    if task in LINES and task not in life.active_originals():
        life.lines[task] = re.sub(r"--v\d+", f"--v{life.step + 1}", life.lines[task])
    restore_original(life, task, timer_minute=life.step)


def restore_with_new_time(life, task):
    if task in LINES and task not in life.active_originals():
        life.lines[task] = re.sub(r"^\d+", str(life.step), life.lines[task])
    restore_original(life, task, timer_minute=life.step)


def reschedule_job(life, task):
    if name := life.job_name(task):
        life.machine("job", "edit", name, "--cron", f"{life.step} 9 * * *")


def rename_job(life, task):
    if name := life.job_name(task):
        life.machine("job", "edit", name, "--name", f"job{life.step}")


def disable_job(life, task):
    if name := life.job_name(task):
        life.machine("job", "disable", name)
        life.disabled.add(task)


def delete_job(life, task):
    if name := life.job_name(task):
        life.machine("job", "delete", name, "--yes")
        life.deleted.add(task)
        life.disabled.discard(task)


def kill_and_repeat_a_move(life, _task):
    """Kill a move after it has saved its record one, two or three times."""
    saves_left, save = 1 + life.step % 3, record.save

    def save_and_die(data):
        nonlocal saves_left
        save(data)
        saves_left -= 1
        if not saves_left:
            raise Killed

    life.deleted -= life.active_originals().keys()
    with life.monkeypatch.context() as patch, contextlib.suppress(Killed):
        patch.setattr(record, "save", save_and_die)
        life.machine(*MOVE)
    life.machine.cli.capsys.readouterr()
    assert_move_leaves_only_jobs(life)


CHANGES = (
    *(restore_original, restore_with_new_option, restore_with_new_time),
    *(reschedule_job, rename_job, disable_job, delete_job, kill_and_repeat_a_move),
)


# --- what a move and the uninstall promise --------------------------------------------------------


def assert_move_leaves_only_jobs(life):
    """Move. Then each task has one enabled job, unless the user has disabled or deleted it."""
    life.deleted -= life.active_originals().keys()  # a restored original gets a new job
    wanted_tasks = set(TASKS) - life.disabled - life.deleted
    running_twice = life.active_originals() & life.enabled_jobs()
    if running_twice:
        assert life.machine.cli("doctor", "--moved") == EXIT_FAILED

    life.machine(*MOVE)

    assert life.machine.cli("doctor", "--moved") == EXIT_OK, life.machine.cli.err
    assert life.active_originals() == {}
    assert life.enabled_jobs() == Counter(wanted_tasks)


def assert_uninstall_leaves_only_originals(life):
    """Uninstall, and return the output. Then each task that ran anywhere has one original."""
    each_running_task_once = Counter({*life.active_originals(), *life.enabled_jobs()})
    # There is no real service. The step that stops it only notes the originals of that moment.
    at_the_stop = []
    stop = Step(StepKind.STOP, "stop", lambda: at_the_stop.append(life.active_originals()))
    home = Path(record.load()[0].server)
    service = service_unit.NODE._replace(unit=life.machine.root / "nowhere", home=home)
    life.monkeypatch.setattr(service_unit, "NODE", service)
    life.monkeypatch.setattr(service_uninstall_plan, "_stop_steps", lambda *_, **__: [stop])
    life.monkeypatch.setattr(service_uninstall_plan, "_remove_steps", lambda *_, **__: [])

    output = life.machine("service", "uninstall", "--yes")

    assert life.active_originals() == each_running_task_once
    assert life.enabled_jobs() == {}
    assert at_the_stop == [each_running_task_once], "no slot is lost while the node stops"
    return output


@pytest.mark.parametrize("seed", range(2 * EFFORT))
def test_each_command_runs_in_one_place(life, seed):
    rng = random.Random(seed)

    for _ in range(3):
        for change in rng.sample(CHANGES, 5):
            life.apply(change, rng.choice(TASKS))
        assert_move_leaves_only_jobs(life)

    for change in rng.sample(CHANGES, 2):
        life.apply(change, rng.choice(TASKS))
    assert_uninstall_leaves_only_originals(life)


# --- single cases ---------------------------------------------------------------------------------


def schedules(machine):
    return {name: job["schedule"] for name, job in machine.jobs().items()}


def test_an_original_that_returns_as_it_was_leaves_the_edits_of_its_job(life, machine):
    for change in (reschedule_job, rename_job, restore_original):
        life.apply(change, "alpha", "delta")
    edited_schedules = schedules(machine)

    assert_move_leaves_only_jobs(life)

    assert schedules(machine) == edited_schedules


def test_a_line_that_is_replaced_by_another_command_is_reported(life, machine):
    machine.write(CRONTABS["gamma"], "0 5 * * * root /bin/other\n")

    assert "has no line any more, but still runs" in machine(*MOVE)


def test_the_uninstall_unblocks_timers_and_promises_no_line_that_is_gone(life, machine):
    life.apply(restore_with_new_option, "gamma")

    output = assert_uninstall_leaves_only_originals(life)

    blocking_drop_ins = list(machine.root.rglob("*.timer.d"))
    promised = re.search(r"will run again: .*", output).group()
    only_similar = re.search(r"only a similar line .*", output).group()
    assert blocking_drop_ins == []
    assert "gamma" not in promised
    assert "gamma" in only_similar


def test_the_advice_for_one_original_leaves_another_that_a_person_has_kept(life, machine, cli):
    # The user hands `gamma` back to cron on purpose. Only `alpha` runs twice.
    life.apply(restore_original, "gamma")
    life.apply(disable_job, "gamma")
    life.apply(restore_original, "alpha")
    assert cli("doctor", "--moved") == EXIT_FAILED
    advised_move = re.search(r"`everbell ([^`]+)` switches", cli.err).group(1)

    machine(*shlex.split(advised_move), "--yes")

    assert life.active_originals() == {"gamma": 1}


def timer_with_database(machine, name, database):
    link = machine.timer(name)
    service = f"[Service]\nEnvironment=DB={database}\nExecStart=/bin/true\n"
    machine.write(f"{UNITS}/{name}.service", service)
    return link


def databases(machine):
    """Return the variable DB of each job that has it."""
    variables = {name: job["action"]["env"] for name, job in machine.jobs().items()}
    return {name: env["DB"] for name, env in variables.items() if "DB" in env}


def test_a_new_timer_does_not_take_the_job_of_a_similar_one(life, machine):
    link = timer_with_database(machine, "shop-backup", database="shop")
    machine("import", "systemd", "shop-backup", "--beside-original")
    link.unlink()
    timer_with_database(machine, "backup", database="main")

    machine(*MOVE)

    assert databases(machine) == {"shop-backup": "shop", "backup": "main"}


def test_a_new_timer_does_not_take_a_moved_job_with_its_name(life, machine, cli):
    machine("job", "edit", "delta", "--name", "backup", "--env", "DB=delta")
    timer_with_database(machine, "backup", database="main")

    # A plain import refuses the timer, and a move gives its job another name.
    assert cli("import", "systemd", "backup", "--beside-original") != EXIT_OK
    machine(*MOVE)

    assert databases(machine) == {"backup": "delta", "backup-timer": "main"}


def test_edited_variables_and_zones_survive_the_return_of_an_original(life, machine):
    machine("job", "edit", "alpha-v1", "--env", "DB=edited")
    machine("job", "edit", "delta", "--tz", "Asia/Kathmandu")
    life.apply(restore_original, "alpha", "delta")

    assert_move_leaves_only_jobs(life)

    assert databases(machine) == {"alpha-v1": "edited"}
    assert machine.jobs()["delta"]["timezone"] == "Asia/Kathmandu"


def test_an_edited_job_takes_new_variables_of_a_timer_but_not_of_a_crontab(life, machine):
    life.apply(reschedule_job, "gamma", "delta")
    life.apply(restore_original, "gamma", "delta")
    machine.write(f"{UNITS}/delta.service.d/db.conf", "[Service]\nEnvironment=DB=new\n")
    machine.write(CRONTABS["gamma"], f"DB=new\n{LINES['gamma']}\n")

    output = machine(*MOVE)

    assert "`shop-gamma-v1` doesn't get the changed variables" in output
    assert databases(machine) == {"delta": "new"}


# --- the uninstall of an agent --------------------------------------------------------------------


@pytest.fixture
def on_agent(life, monkeypatch):
    """Make the moved jobs those of an agent, whose service needs no steps."""
    monkeypatch.setattr(service_uninstall_plan, "_is_of", lambda *_: True)
    monkeypatch.setattr(service_uninstall_plan, "_stop_steps", lambda *_, **__: [])
    monkeypatch.setattr(service_uninstall_plan, "_remove_steps", lambda *_, **__: [])
    agent = service_unit.AGENT._replace(unit=life.machine.root / "nowhere")
    monkeypatch.setattr(service_unit, "AGENT", agent)
    return life


def test_an_agent_gives_no_job_back_without_its_server(on_agent, cli):
    code = cli("service", "uninstall", "--agent", "--yes")

    assert code != EXIT_OK
    assert "EVERBELL_API_KEY" in cli.err
    assert on_agent.active_originals() == {}


def test_an_agent_gives_its_jobs_back_if_its_server_is_gone(on_agent, cli, monkeypatch):
    monkeypatch.setattr(service_uninstall_plan, "connect", Mock(side_effect=Unreachable("gone")))

    code = cli("--server", "http://127.0.0.1:1", "service", "uninstall", "--agent", "--yes")

    assert code == EXIT_OK, cli.err
    assert on_agent.active_originals() == Counter(TASKS)
