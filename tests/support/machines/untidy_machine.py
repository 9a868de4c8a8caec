"""Seeded crontabs and timers with faults. Nothing here says which of them cron and systemd run."""

import random

from support.machines.real_cron import sh

LOG = "/srv/ticks/untidy"
_MARK = "/srv/ticks/mark"
_SCRIPT = f"""#!/bin/sh
by=original; [ -z "$EVERBELL_RUN_ID" ] || by=everbell
echo "$1 $(id -un) $by $(($(date +%s) / 60))" >> {LOG}
"""
TIMES = (
    "0 25 * * *", "0 0 L * *", "0 0 ? * *", "5/10 0 1 1 *", "0 0 31 2 *", "0 0 1 1 5#2", "@YEARLY",
    "0 0 1 jan Monday", "0 5-1 1 1 *", "*/0 0 1 1 *", "-0 0 1 1 *", "@every 1h", "1~5 0 1 1 *",
)  # fmt: skip
LINES = (
    *(f"{it} {{user}}true" for it in TIMES), "0 0 1 1", "EMPTY=", 'EMPTY=""', 'OPEN="a', "a.b=1",
    "words", "0 0 1 1 * gone true", "0 0 1 1 * {user}true " + "x" * 1000, "0 0 1 1 * {user}",
)  # fmt: skip
ENDS = ("# no newline", "0 0 1 1 * {user}true", "A=1", "  ")
FILES = (
    "chmod 700 {file}", "chmod 400 {file}", "chmod 644 {file}", "chmod 664 {file}",
    "chown daemon {file}", "chown root {file}", "ln {file} /var/{name}",
    "mv {file} /var/{name}; ln -s /var/{name} {file}", "mv {file} {file}.old",
)  # fmt: skip
ACCOUNTS = (
    "usermod --expiredate 1 {name}", "chage -d 2020-01-01 -M 90 {name}", "chage -d 0 {name}",
    "usermod -L -s /usr/sbin/nologin {name}", "userdel {name}",
)  # fmt: skip
CONDITIONS = (
    "ConditionPathExists=/etc", "ConditionPathExists=!/etc", "ConditionPathExistsGlob=/etc/pass*",
    "ConditionPathExists=|/none\nConditionUser=|root", "ConditionDirectoryNotEmpty=/none",
    "ConditionFirmware=device-tree-compatible(none)", "ConditionEnvironment=!NONE",
    "AssertPathExists=/none",
)  # fmt: skip


def install(machine, seeds: int) -> None:
    """Add a crontab for each fault, and for each seed some with two."""
    faults = [("line", it) for it in LINES] + [("end", it) for it in ENDS]
    faults += [("shell", it) for it in (*FILES, *ACCOUNTS)]
    cases = [([it], it[1] not in {*FILES, *ACCOUNTS}) for it in faults]
    cases += [([("shell", it)], True) for it in FILES]
    for rng in map(random.Random, range(seeds)):
        cases += [(rng.sample(faults, 2), rng.random() < 0.5) for _ in range(3)]
    machine.file(_MARK, _SCRIPT, 0o755)
    machine.file(LOG, "", 0o666)
    commands = [_crontab(machine, f"case{n}", *it) for n, it in enumerate(cases)]
    timers = {f"if{n}": f"OnCalendar=minutely\n[Unit]\n{it}" for n, it in enumerate(CONDITIONS)}
    timers["booted"] = "OnBootSec=1\nOnUnitActiveSec=1d"
    for name, text in timers.items():
        when, _, unit = text.partition("[Unit]")
        path = f"/etc/systemd/system/{name}"
        machine.file(
            f"{path}.timer", f"[Timer]\nAccuracySec=1s\n{when}\n[Install]\nWantedBy=timers.target\n"
        )
        machine.file(f"{path}.service", f"[Unit]{unit}\n[Service]\nExecStart={_MARK} {name}\n")
    names = " ".join(f"{it}.timer" for it in timers)
    sh(machine, "\n".join([*commands, f"systemctl enable --now {names}"]))


def _crontab(machine, name: str, faults, is_system: bool) -> str:
    """Write a crontab, and return the commands that finish it."""
    has_account = not is_system or any(it in ACCOUNTS for _, it in faults)
    user = f"{name if has_account else 'daemon'} " * is_system
    file = f"/etc/cron.d/{name}" if is_system else f"/var/spool/cron/crontabs/{name}"
    text = f"* * * * * {user}{_MARK} {name}\n"
    text += "".join(f"{it}\n" for kind, it in faults if kind == "line")
    text += next((it for kind, it in faults if kind == "end"), "")
    machine.file(file, text.format(user=user), 0o644 if is_system else 0o600)
    commands = [f"useradd -d / {name}"] * has_account + [f"chown {name} {file}"] * (not is_system)
    # One fault can remove what the other one needs.
    commands += [f"{{ {it}; }} || true" for kind, it in faults if kind == "shell"]
    return "\n".join(it.replace("{file}", file).replace("{name}", name) for it in commands)


def ran(machine, minute: str = "", by: str = "") -> list[tuple[str, str]]:
    """Return the name and the user of each command that ran."""
    lines = (it.split() for it in (machine.root / LOG[1:]).read_text().splitlines())
    return sorted((it[0], it[1]) for it in lines if minute in {"", it[3]} and by in {"", it[2]})


def each_minute(machine, minute: str, by: str = "") -> list[tuple[str, str]]:
    """Return those of them that have a slot in each minute."""
    return [it for it in ran(machine, minute, by) if it[0] != "booted"]
