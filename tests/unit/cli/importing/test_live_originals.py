"""No import or move runs a line, a timer or a slot twice, or leaves one out.

`systemd` stands for the programs `systemctl` and `journalctl` of the fake machine.
"""

import json
import os
import pwd
import re
import shlex
import shutil
from datetime import UTC, datetime, timedelta

import pytest

from everbell.cli.importing import beside_original, import_machine
from everbell.cli.messages import EXIT_OK, EXIT_USAGE
from everbell.compat.crontab.moved import MARK
from everbell.domain.schedule import parse
from everbell.importing import delayed_slots, originals, systemctl
from support.machines.fake_machine import MOVE, SPOOL, UNITS, Killed, fake_machine
from support.machines.fake_processes import start_process

pytestmark = pytest.mark.requires("root")
LINE = "0 3 * * * root echo shop\n"
MINUTE = timedelta(minutes=1)


class FakeSystemd:
    def __init__(self):
        self.active = set()
        self.facts = ""  # what `systemctl show` says about a stopped timer, until a reload
        self.cron_log = ""
        self.last_start = ""  # of any service

    def __call__(self, program, *words, **_):
        if program == "journalctl":
            return self.cron_log
        if "stop" in words:
            self.active.discard(words[-1])
        if "daemon-reload" in words:
            self.facts = ""
        if "-pInactiveExitTimestamp" in words:
            return self.last_start
        if "-pActiveState" in words:
            return "active" if words[-1] in self.active else "inactive"
        return self.facts if any("LastTriggerUSec" in word for word in words) else ""


@pytest.fixture
def machine(cli, cron_root, monkeypatch):
    monkeypatch.setattr(import_machine, "_runner", lambda *_: {"roles": ["worker"]})
    return fake_machine(cli, cron_root, monkeypatch)


@pytest.fixture
def systemd(machine, monkeypatch):
    fake = FakeSystemd()
    for name in ("system", "journal"):
        (machine.root / "run/systemd" / name).mkdir(parents=True)
    monkeypatch.setattr(systemctl, "run_program", fake)
    monkeypatch.setattr(delayed_slots, "run_program", fake)
    return fake


def enabled_jobs(machine):
    return sorted(name for name, job in machine.jobs().items() if job["enabled"])


def type_hint(machine):
    """Type the commands of the last hint, and return those for systemd."""
    [hint] = re.findall(r"hint: .*--beside-original.*", machine.cli.err)
    for_systemd = []
    for command in re.findall("`(.*?)`", hint):
        words = shlex.split(command)
        if words[0] == "everbell":
            machine(*words[1:])
            continue
        for_systemd.append(command)
        for name in words[words.index("--now") + 1 :]:
            for link in list(machine.root.rglob("*.wants/*")):
                if link.name == name:
                    link.unlink()
    return for_systemd


# --- lines and timers that still run --------------------------------------------------------------


@pytest.fixture
def live_crontab(machine):
    start_process(machine.root, "cron")
    return machine.write("etc/cron.d/shop", LINE)


def test_yes_does_not_double_a_line_and_the_hint_moves_it(machine, live_crontab):
    assert machine.cli("import", "machine", "--yes") == EXIT_USAGE
    type_hint(machine)

    assert live_crontab.read_text() == MARK + LINE
    assert len(enabled_jobs(machine)) == 1


@pytest.mark.parametrize(
    ("file", "options", "is_imported"),
    [
        pytest.param("copy", ("--user", "nobody"), True, id="another user's line"),
        pytest.param("copy", ("--user", "daemon"), False, id="the user's own line"),
        pytest.param("copy", (), False, id="a copy of an unknown user's line"),
        pytest.param(f"{SPOOL}/daemon", ("--user", "nobody"), False, id="the live file itself"),
    ],
)
def test_the_same_words_in_another_users_crontab_are_other_work(
    machine, file, options, is_imported
):
    start_process(machine.root, "cron")
    machine.write("copy", "0 3 * * * $HOME/bin/backup\n")
    machine.write(f"{SPOOL}/daemon", "0 3 * * * $HOME/bin/backup\n", "daemon")

    machine.cli("import", "crontab", str(machine.root / file), *options)

    assert ("would run twice" not in machine.cli.err) == is_imported
    assert bool(machine.jobs()) == is_imported


@pytest.mark.parametrize("source", ["machine", "systemd"])
def test_a_live_timer_gets_no_job(machine, source):
    machine.timer("dump")

    assert machine.cli("import", source) == EXIT_USAGE

    assert machine.jobs() == {}


@pytest.mark.parametrize("source", ["machine", "systemd"])
def test_a_dry_run_shows_the_problem(machine, source):
    machine.timer("dump")

    assert "would run twice" in machine("import", source, "--dry-run")


@pytest.mark.parametrize("source", ["machine", "systemd"])
def test_an_import_that_adds_nothing_does_not_ask(machine, live_crontab, source):
    machine.timer("dump")
    machine("import", source, "--beside-original")

    assert "0 added" in machine("import", source)


@pytest.mark.parametrize(("answer", "job_count"), [("\n", 0), ("y\n", 1)])
def test_a_person_is_asked_and_the_default_is_no(
    machine, live_crontab, monkeypatch, answer, job_count
):
    monkeypatch.setattr(beside_original, "can_ask", lambda: True)
    monkeypatch.setattr("click.termui.visible_prompt_func", lambda *_: answer)

    machine.cli("import", "machine")

    assert len(machine.jobs()) == job_count


def test_a_timer_that_is_active_but_not_enabled_gets_no_job(machine, systemd):
    machine.timer("dump").unlink()
    systemd.active.add("dump.timer")

    assert machine.cli("import", "systemd") == EXIT_USAGE


def test_a_copy_of_a_live_timer_gets_no_job(machine):
    machine.timer("dump")
    shutil.copytree(machine.root / UNITS, "copy", ignore=shutil.ignore_patterns("*.wants"))

    assert machine.cli("import", "systemd", "copy") == EXIT_USAGE


def test_a_timer_for_another_machine_is_imported(machine):
    machine.timer("dump")

    assert machine.cli("import", "systemd", "--run-on", "host=other") == EXIT_OK


def test_the_hint_enables_the_jobs_of_exactly_the_timers_that_ran(machine):
    machine.timer("dump")
    machine.timer("unused").unlink()
    link = machine.timer("sync@")
    link.rename(link.with_name("sync@shop.timer"))

    machine.cli("import", "systemd", "--prefix", "old")

    assert type_hint(machine) == ["systemctl disable --now dump.timer sync@shop.timer"]
    assert enabled_jobs(machine) == ["old-dump", "old-sync-shop"]


def test_a_user_gets_a_hint_with_sudo_for_a_timer_of_the_system(machine, monkeypatch):
    machine.timer("dump")
    with monkeypatch.context() as patch:
        patch.setattr(os, "getuid", lambda: pwd.getpwnam("daemon").pw_uid)
        machine.cli("import", "systemd")

    assert type_hint(machine) == ["sudo systemctl disable --now dump.timer"]
    assert enabled_jobs(machine) == ["dump"]


def test_the_hint_for_a_users_own_timer_names_their_systemd(machine, monkeypatch):
    config = machine.root / pwd.getpwuid(0).pw_dir.lstrip("/") / ".config"
    monkeypatch.setenv("XDG_CONFIG_HOME", str(config))
    machine.timer("dump")
    folder = config / "systemd/user"
    shutil.copytree(machine.root / UNITS, folder, symlinks=True)
    shutil.rmtree(machine.root / UNITS)

    machine.cli("import", "systemd", str(folder))

    assert type_hint(machine) == ["systemctl --user disable --now dump.timer"]
    assert enabled_jobs(machine) == ["dump"]


def test_a_timer_that_a_package_enables_is_masked_after_its_import(machine, monkeypatch):
    machine.timer("dump")
    (machine.root / "lib").mkdir()
    (machine.root / "etc/systemd").rename(machine.root / "lib/systemd")
    bases = (machine.root / "etc", machine.root / "lib")
    monkeypatch.setattr("everbell.compat.systemd.units.SYSTEM", bases)

    machine.cli("import", "systemd", "dump.timer")

    assert type_hint(machine) == ["systemctl mask --now dump.timer"]
    assert enabled_jobs(machine) == ["dump"]


# --- one job for each timer -----------------------------------------------------------------------


@pytest.mark.parametrize("again", [("import", "systemd"), ("import", "machine"), MOVE])
def test_a_renamed_job_follows_its_edited_timer(machine, again):
    machine.timer("dump")
    machine("import", "systemd", "--beside-original")
    machine("job", "edit", "dump", "--name", "nightly")
    machine.write(f"{UNITS}/dump.service", "[Service]\nExecStart=/bin/echo new\n")

    machine(*again)

    [job] = machine.jobs().values()
    assert job["name"] == "nightly"
    assert job["action"]["argv"][-1] == "new"


@pytest.mark.parametrize("again", [("import", "systemd"), MOVE])
def test_a_job_that_its_timer_no_longer_needs_is_disabled(machine, again):
    machine.timer("dump", "OnCalendar=1:10\nOnCalendar=2:20")  # becomes `dump` and `dump-2`
    machine("import", "systemd", "--beside-original")
    machine.write(f"{UNITS}/dump.timer", "[Timer]\nOnCalendar=2:20\n")

    machine(*again)

    assert enabled_jobs(machine) == ["dump"]


def test_the_job_of_a_deleted_timer_with_a_number_continues(machine):
    machine.timer("dump")
    machine.timer("dump-2").unlink()
    machine("import", "systemd", "--beside-original", "--enable")
    (machine.root / UNITS / "dump-2.timer").unlink()

    machine("import", "systemd")

    assert enabled_jobs(machine) == ["dump", "dump-2"]


def test_a_timer_that_an_earlier_release_has_doubled_keeps_one_job(machine, monkeypatch):
    machine.timer("dump")
    machine("import", "systemd", "--beside-original")
    machine("job", "edit", "dump", "--name", "nightly")
    with monkeypatch.context() as patch:
        patch.setattr(
            "everbell.cli.importing.timer_history._first_name", lambda _, job: job["name"]
        )
        machine("import", "systemd", "--beside-original")
    assert enabled_jobs(machine) == ["dump", "nightly"]

    machine("import", "systemd")

    assert enabled_jobs(machine) == ["dump"]


def test_a_timer_does_not_take_the_renamed_job_of_another(machine):
    machine.timer("dump")
    machine("import", "systemd", "--beside-original")
    machine("job", "edit", "dump", "--name", "nightly")
    machine.timer("nightly")

    assert machine.cli("import", "systemd", "nightly", "--beside-original") != EXIT_OK

    assert machine.jobs()["nightly"]["action"]["argv"][-1] == "dump"


@pytest.mark.parametrize(("kill_mode", "leftovers"), [("mixed", "stop"), ("process", None)])
def test_a_job_stops_what_its_service_would(machine, kill_mode, leftovers):
    machine.timer("dump")
    machine("import", "systemd", "--beside-original")
    machine.write(f"{UNITS}/dump.service", f"[Service]\nExecStart=true\nKillMode={kill_mode}\n")

    machine("import", "systemd")

    assert machine.jobs()["dump"].get("leftovers") == leftovers


# --- a slot in its random delay -------------------------------------------------------------------


@pytest.fixture
def slot():
    """A time about ten minutes ago. The originals have two hours of random delay."""
    return datetime.now(UTC).replace(second=0, microsecond=0) - 10 * MINUTE


@pytest.fixture(params=[1, 100], ids=["the job's time has passed", "the job's time is ahead"])
def job_delay(request, monkeypatch):
    delay_us = request.param * 60_000_000 + 7
    monkeypatch.setattr(parse, "_shift", lambda jitter_s, _: delay_us if jitter_s else 0)


def starts_of_slot(machine):
    """Return how often the only job will run the slot: from the queue, or at its next time."""
    [job] = machine.jobs().values()
    machine("run", "list", "--json")
    queued = [run for run in json.loads(machine.cli.out)["data"] if run["state"] == "queued"]
    is_planned = datetime.fromisoformat(job["next_run"]) < datetime.now(UTC) + 120 * MINUTE
    return len(queued) + is_planned


def delayed_timer(machine, systemd, slot, *, elapsed, since=None, settings="RandomizedDelaySec=2h"):
    machine.timer("dump", f"OnCalendar={slot:%H:%M} UTC\n{settings}")
    systemd.active.add("dump.timer")
    form = "%a %Y-%m-%d %H:%M:%S UTC"
    systemd.facts = (
        f"Persistent={'yes' if 'Persistent' in settings else 'no'}\n"
        f"LastTriggerUSec={elapsed.strftime(form) if elapsed else 'n/a'}\n"
        f"InactiveExitTimestamp={(since or slot - 9000 * MINUTE).strftime(form)}\n"
    )


@pytest.mark.parametrize(("elapsed_minutes", "starts"), [(5, 0), (-1400, 1)])
def test_a_job_runs_a_delayed_slot_unless_its_timer_has(
    machine, systemd, slot, job_delay, elapsed_minutes, starts
):
    delayed_timer(machine, systemd, slot, elapsed=slot + elapsed_minutes * MINUTE)

    machine(*MOVE)

    assert starts_of_slot(machine) == starts


def test_a_slot_that_waits_for_the_accuracy_of_its_timer_is_queued(machine, systemd, slot):
    delayed_timer(machine, systemd, slot, elapsed=None, settings="AccuracySec=1h")

    machine(*MOVE)

    assert starts_of_slot(machine) == 1


@pytest.mark.parametrize(("settings", "starts"), [("", 0), ("Persistent=true", 1)])
def test_only_a_persistent_timer_owes_a_slot_from_before_the_boot(
    machine, systemd, slot, settings, starts
):
    yesterday, boot = slot - 1440 * MINUTE, slot + 9 * MINUTE
    delayed_timer(machine, systemd, slot, elapsed=yesterday, since=boot, settings=settings)

    machine(*MOVE)

    assert starts_of_slot(machine) == starts


@pytest.mark.parametrize("is_after_hand_over", [False, True])
def test_an_interrupted_move_runs_a_delayed_slot_once(
    machine, systemd, slot, job_delay, monkeypatch, is_after_hand_over
):
    def die(*_):
        raise Killed

    delayed_timer(machine, systemd, slot, elapsed=None)
    with monkeypatch.context() as patch, pytest.raises(Killed):
        if is_after_hand_over:
            patch.setattr("everbell.cli.importing.moving.move._with", die)
        else:
            patch.setattr(originals, "is_running", die)
        machine(*MOVE)

    machine(*MOVE)

    assert starts_of_slot(machine) == 1


@pytest.mark.parametrize(("logged", "starts"), [("echo 5%", 0), ("echo other", 1)])
def test_a_job_runs_a_delayed_slot_if_the_log_of_cron_lacks_it(
    machine, systemd, slot, job_delay, monkeypatch, logged, starts
):
    machine.install("cronie")
    line = f"{slot:%M %H} * * * root echo 5\\%\n"
    machine.write("etc/cron.d/shop", f"CRON_TZ=UTC\nRANDOM_DELAY=120\n{line}")
    systemd.cron_log = f"{slot.timestamp() + 60:.6f} web1 CROND[7]: (root) CMD ({logged})\n"

    machine(*MOVE)

    assert starts_of_slot(machine) == starts


def test_a_move_waits_for_a_delayed_slot_if_cron_has_no_log(machine, systemd, slot):
    machine.install("cronie")
    line = f"{slot:%M %H} * * * root echo shop\n"
    machine.write("etc/cron.d/shop", f"CRON_TZ=UTC\nRANDOM_DELAY=120\n{line}")
    files = machine.files()

    assert machine.cli(*MOVE) != 0

    assert "move after" in machine.cli.err
    assert machine.files() == files
    assert machine.jobs() == {}


def test_a_line_that_is_always_in_its_delay_moves_without_a_log(machine, systemd):
    machine.install("cronie")
    machine.write("etc/cron.d/shop", "RANDOM_DELAY=120\n0 * * * * root echo shop\n")

    machine(*MOVE)

    assert len(enabled_jobs(machine)) == 1


def import_stopped_timer(machine, slot, settings):
    machine.timer("dump", f"OnCalendar={slot:%H:%M} UTC\n{settings}").unlink()
    machine("import", "systemd", "dump.timer", "--enable")


@pytest.mark.parametrize(("elapsed_minutes", "starts"), [(5, 0), (-1400, 1)])
def test_an_imported_timer_runs_a_delayed_slot_unless_its_stamp_is_later(
    machine, slot, job_delay, elapsed_minutes, starts
):
    stamp = machine.write("var/lib/systemd/timers/stamp-dump.timer", "")
    elapsed_s = (slot + elapsed_minutes * MINUTE).timestamp()
    os.utime(stamp, (elapsed_s, elapsed_s))

    import_stopped_timer(machine, slot, "RandomizedDelaySec=2h\nPersistent=true")

    assert starts_of_slot(machine) == starts


def test_an_imported_timer_without_a_stamp_repeats_no_delayed_slot(machine, slot, job_delay):
    import_stopped_timer(machine, slot, "RandomizedDelaySec=2h")

    assert starts_of_slot(machine) == 0


def test_a_moved_interval_counts_from_the_last_run_of_its_timer(machine, systemd, slot):
    last_start = slot - timedelta(days=5)
    systemd.last_start = f"{last_start:%a %Y-%m-%d %H:%M:%S} UTC"
    machine.timer("dump", "OnUnitActiveSec=1w")

    machine(*MOVE)

    next_run = datetime.fromisoformat(machine.jobs()["dump"]["next_run"])
    assert next_run == last_start + timedelta(weeks=1)


@pytest.mark.parametrize(("options", "moved"), [((), []), (("--include", "dump"), ["dump"])])
def test_a_timer_with_a_protection_moves_only_if_it_is_named(machine, options, moved):
    link = machine.timer("dump")
    service = "[Unit]\nRequiresMountsFor=/mnt\n[Service]\nExecStart=/bin/true\n"
    machine.write("etc/systemd/system/dump.service", service)

    machine(*MOVE, *options)

    assert enabled_jobs(machine) == moved
    assert link.is_symlink() == (not moved)


@pytest.mark.parametrize("words", [MOVE, ("import", "systemd", "dump", "--beside-original")])
def test_no_timer_gets_a_job_in_the_sandbox(machine, monkeypatch, words):
    monkeypatch.setattr("everbell.cli.importing.importing.is_sandboxed", lambda _: True)
    link = machine.timer("dump")

    assert machine.cli(*words) != 0

    assert "--no-sandbox" in machine.cli.err
    assert link.is_symlink()
    assert machine.jobs() == {}


@pytest.mark.parametrize(
    ("crontab", "user_column"), [("etc/cron.d/shop", "root "), ("var/spool/cron/root", "")]
)
def test_a_slot_that_cronie_has_logged_without_its_flag_is_not_repeated(
    machine, systemd, slot, job_delay, crontab, user_column
):
    machine.install("cronie")
    line = f"{slot:%M %H} * * * {user_column}-n echo done\n"
    machine.write(crontab, f"CRON_TZ=UTC\nRANDOM_DELAY=120\n{line}")
    systemd.cron_log = f"{slot.timestamp() + 60:.6f} web1 CROND[7]: (root) CMD (echo done)\n"

    machine(*MOVE)

    assert starts_of_slot(machine) == 0
