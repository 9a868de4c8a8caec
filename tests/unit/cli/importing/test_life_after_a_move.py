"""Random changes to a moved machine: after each move and the uninstall, nothing runs twice."""

import contextlib
import random
import re
import shlex
from collections import Counter

import pytest

from everbell.cli.importing import import_machine
from everbell.cli.importing.moving import record
from everbell.cli.server import service_uninstall_plan, service_unit
from everbell.cli.server.service_host import Step, StepKind
from support.effort import EFFORT
from support.machines.fake_machine import MOVE, SPOOL, UNITS, Killed, fake_machine

pytestmark = pytest.mark.requires("root")
FILES = {"alpha": f"{SPOOL}/daemon", "beta": f"{SPOOL}/daemon", "gamma": "etc/cron.d/shop"}
TASKS = (*FILES, "delta")
"""The last one is a timer."""
CHANGES = ("returns", "changes", "reschedules", "edit", "rename", "disable", "delete", "interrupt")


class Life:
    def __init__(self, machine, monkeypatch):
        self.machine, self.monkeypatch = machine, monkeypatch
        self.number = 0
        self.disabled, self.deleted = set(), set()
        self.lines = {it: self.line(it, "0 1", "") for it in FILES}
        for path in set(FILES.values()):
            machine.write(path, "".join(self.lines[it] + "\n" for it in FILES if FILES[it] == path))
        self.link = machine.timer("delta", "OnCalendar=1:0")
        self.move()

    def line(self, task, time, option):
        return f"{time} * * * {'root ' * ('cron.d' in FILES[task])}/bin/{task} --v1{option}"

    def outside(self):
        text = "".join((self.machine.root / it).read_text() for it in set(FILES.values()))
        return Counter(re.findall(r"(?m)^[^#\n]*/bin/(\w+)", text) + ["delta"] * self.link.exists())

    def jobs(self):
        found = self.machine.jobs().values()
        return [
            (next(it for it in TASKS if it in str(job["action"]["argv"])), job) for job in found
        ]

    def change(self, what, task):
        self.number += 1
        if what in {"returns", "changes", "reschedules"}:
            self.deploy(what, task)
        elif what == "interrupt":
            self.interrupt()
        elif name := next((job["name"] for own, job in self.jobs() if own == task), None):
            words = {
                "edit": ("edit", name, "--cron", f"{self.number} 9 * * *"),
                "rename": ("edit", name, "--name", f"job{self.number}"),
                "disable": ("disable", name),
                "delete": ("delete", name, "--yes"),
            }
            self.machine("job", *words[what])
            if what == "disable":
                self.disabled.add(task)
            elif what == "delete":
                self.deleted.add(task)
                self.disabled.discard(task)

    def deploy(self, what, task):
        """Write the original again, as configuration management does."""
        if task not in FILES:
            self.link.unlink(missing_ok=True)
            self.link = self.machine.timer(
                task, f"OnCalendar=1:{self.number * (what != 'returns')}"
            )
            return
        file = self.machine.root / FILES[task]
        if not self.outside()[task]:
            if what == "changes":
                self.lines[task] = re.sub(r"--v\d+", f"--v{self.number + 1}", self.lines[task])
            elif what == "reschedules":
                self.lines[task] = re.sub(r"^\d+", str(self.number), self.lines[task])
        others = [it for it in file.read_text().splitlines() if f"/bin/{task}" not in it]
        file.write_text("\n".join([*others, self.lines[task], ""]))

    def interrupt(self):
        """Kill a move after one of its writes, and finish it."""
        left, save = [1 + self.number % 3], record.save

        def dying(data):
            save(data)
            left[0] -= 1
            if not left[0]:
                raise Killed

        self.deleted -= self.outside().keys()
        with self.monkeypatch.context() as patch, contextlib.suppress(Killed):
            patch.setattr(record, "save", dying)
            self.machine(*MOVE)
        self.machine.cli.capsys.readouterr()
        self.move()

    def move(self):
        self.deleted -= self.outside().keys()
        if self.outside() & self.inside():
            assert self.machine.cli("doctor", "--moved") == 1
        self.machine(*MOVE)
        self.machine("doctor", "--moved")
        assert not self.outside()
        assert self.inside() == Counter(set(TASKS) - self.disabled - self.deleted)

    def inside(self):
        return Counter(task for task, job in self.jobs() if job["enabled"])

    def uninstall(self):
        expected = Counter({*self.outside(), *self.inside()})
        at_the_stop = []
        stop = Step(StepKind.STOP, "stop", lambda: at_the_stop.append(self.outside()))
        home = self.machine.root / "nowhere"
        service = service_unit.NODE._replace(unit=home, home=type(home)(record.load()[0].server))
        self.monkeypatch.setattr(service_unit, "NODE", service)
        self.monkeypatch.setattr(service_uninstall_plan, "_stop_steps", lambda *_, **__: [stop])
        self.monkeypatch.setattr(service_uninstall_plan, "_remove_steps", lambda *_, **__: [])
        self.said = self.machine("service", "uninstall", "--yes")
        assert self.outside() == expected
        assert self.inside() == Counter()
        assert at_the_stop == [expected], "no slot is lost while the node waits for its runs"


@pytest.fixture
def life(cli, cron_root, monkeypatch):
    monkeypatch.setattr(import_machine, "_runner", lambda *_: {"roles": ["worker"]})
    return Life(fake_machine(cli, cron_root, monkeypatch), monkeypatch)


@pytest.mark.parametrize("seed", range(2 * EFFORT))
def test_each_command_runs_in_one_place(life, seed):
    rng = random.Random(seed)
    for _ in range(3):
        for what in rng.sample(CHANGES, 5):
            life.change(what, rng.choice(TASKS))
        life.move()
    for what in rng.sample(CHANGES, 2):
        life.change(what, rng.choice(TASKS))
    life.uninstall()


def test_an_original_that_returns_as_it_was_leaves_the_edits_of_its_job(life):
    for what in ("edit", "rename", "returns"):
        for task in ("alpha", "delta"):
            life.change(what, task)
    before = {job["name"]: job["schedule"] for _, job in life.jobs()}
    life.move()
    assert {job["name"]: job["schedule"] for _, job in life.jobs()} == before


def test_a_line_that_is_replaced_by_another_command_is_reported(life):
    life.machine.write("etc/cron.d/shop", "0 5 * * * root /bin/other\n")
    assert "has no line any more, but still runs" in life.machine(*MOVE)


def test_the_uninstall_unblocks_timers_and_promises_no_line_that_is_gone(life):
    life.change("changes", "gamma")
    life.uninstall()
    assert not list(life.machine.root.rglob("*.timer.d"))
    assert "gamma" not in re.search(r"will run again: .*", life.said)[0]
    assert "gamma" in re.search(r"only a similar line .*", life.said)[0]


def test_the_advice_for_one_original_leaves_another_that_a_person_has_kept(life, cli):
    for what, task in (("returns", "gamma"), ("disable", "gamma"), ("returns", "alpha")):
        life.change(what, task)
    assert cli("doctor", "--moved") == 1
    life.machine(*shlex.split(re.search(r"`everbell ([^`]+)` switches", cli.err)[1]), "--yes")
    assert life.outside() == {"gamma": 1}


def timer_with_database(machine, name, database):
    link = machine.timer(name)
    service = f"[Service]\nEnvironment=DB={database}\nExecStart=/bin/true\n"
    machine.write(f"{UNITS}/{name}.service", service)
    return link


def databases(machine):
    variables = {name: job["action"]["env"] for name, job in machine.jobs().items()}
    return {name: env["DB"] for name, env in variables.items() if "DB" in env}


def test_a_new_timer_does_not_take_the_job_of_a_similar_one(life):
    link = timer_with_database(life.machine, "shop-backup", "shop")
    life.machine("import", "systemd", "shop-backup")
    link.unlink()
    timer_with_database(life.machine, "backup", "main")
    life.machine(*MOVE)
    assert databases(life.machine) == {"shop-backup": "shop", "backup": "main"}


def test_a_new_timer_does_not_take_a_moved_job_with_its_name(life, cli):
    life.machine("job", "edit", "delta", "--name", "backup", "--env", "DB=delta")
    timer_with_database(life.machine, "backup", "main")
    assert cli("import", "systemd", "backup") != 0
    life.machine(*MOVE)
    assert databases(life.machine) == {"backup": "delta", "backup-timer": "main"}


def test_edited_variables_and_zones_survive_the_return_of_an_original(life):
    life.machine("job", "edit", "alpha-v1", "--env", "DB=edited")
    life.machine("job", "edit", "delta", "--tz", "Asia/Kathmandu")
    for task in ("alpha", "delta"):
        life.change("returns", task)
    life.move()
    assert databases(life.machine) == {"alpha-v1": "edited"}
    assert life.machine.jobs()["delta"]["timezone"] == "Asia/Kathmandu"


def test_new_variables_of_an_edited_job_are_taken_or_reported(life):
    for what in ("edit", "returns"):
        for task in ("gamma", "delta"):
            life.change(what, task)
    life.machine.write(f"{UNITS}/delta.service.d/db.conf", "[Service]\nEnvironment=DB=new\n")
    life.machine.write(FILES["gamma"], f"DB=new\n{life.lines['gamma']}\n")
    assert "`shop-gamma-v1` doesn't get the changed variables" in life.machine(*MOVE)
    assert databases(life.machine) == {"delta": "new"}
