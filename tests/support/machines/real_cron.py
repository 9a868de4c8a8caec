"""A container with Debian's cron, and crontabs and timers of root, of users and of packages."""

import subprocess
import sys
from pathlib import Path

from support.requirements import require

PACKAGES = Path(sys.prefix) / "cron"
"""Where scripts/setup-tests.sh downloads them."""
TICK = "/srv/ticks/tick"
# Cron and systemd don't set the id of a run.
_SCRIPT = """#!/bin/sh
by=original; [ -z "$EVERBELL_RUN_ID" ] || by=everbell
echo "$1 $(id -un) $by $(($(date +%s) / 60)) $WORD" >> /srv/ticks/log
"""
CRONTABS = {
    "root": f"WORD=one\n# tick\n* * * * * {TICK} root\n",
    "ann": f"WORD=two\n# tick\n* * * * * {TICK} ann\n@daily true caf\xe9\n",
}
SHOP = f"* * * * * bob {TICK} shop\n"
TIMER = (
    "[Timer]\nOnCalendar={}\nAccuracySec=1s\nPersistent=yes\n[Install]\nWantedBy=timers.target\n"
)
HOMES = {user: f"/home/{user}/.config/systemd/user" for user in ("ann", "bob")}


def unpack(machine) -> None:
    """Put Debian's cron into a container."""
    require("cron")
    for package in sorted(PACKAGES.glob("*.deb")):
        files = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", package])
        tar = ["tar", "-x", "--keep-directory-symlink", "--no-overwrite-dir", "-C", machine.root]
        subprocess.run(tar, input=files, check=True)


def install(machine) -> None:
    """Fill a container. Ann's systemd is running, and Bob is logged out. Cron isn't started."""
    unpack(machine)
    machine.file(TICK, _SCRIPT, 0o755)
    machine.file("/srv/ticks/log", "", 0o666)
    machine.file("/etc/cron.d/shop", SHOP)
    sh(
        machine,
        "groupadd -rf crontab; chgrp crontab /usr/bin/crontab /var/spool/cron/crontabs;"
        "chmod 2755 /usr/bin/crontab; chmod 1730 /var/spool/cron/crontabs;"
        f"useradd -m ann; useradd -m bob; echo '0 0 1 1 * root {TICK} added' >> /etc/crontab",
    )
    for user, text in CRONTABS.items():
        (machine.root / "srv/ticks/tab").write_bytes(text.encode("latin-1"))
        machine.run("crontab", "-u", user, "/srv/ticks/tab")
    for user, folder in {"system": "/etc/systemd/system", **HOMES}.items():
        machine.file(f"{folder}/tick.timer", TIMER.format("minutely"))
        service = f"[Service]\nType=oneshot\nExecStart={TICK} timer-{user}\n"
        machine.file(f"{folder}/tick.service", service)
    machine.file("/etc/systemd/system/slow.timer", TIMER.format("yearly"))
    wait = "/bin/sh -c 'until [ -e /srv/ticks/go ]; do sleep 0.1; done'"
    machine.file("/etc/systemd/system/slow.service", f"[Service]\nType=oneshot\nExecStart={wait}\n")
    for user, folder in HOMES.items():
        wants = f"{folder}/timers.target.wants"
        sh(machine, f"mkdir {wants}; ln -s {folder}/tick.timer {wants}; chown -R {user}: ~{user}")
    sh(machine, "systemctl daemon-reload; systemctl enable tick.timer slow.timer man-db.timer")


def start(machine) -> None:
    """Start cron and the timers, and a service that runs until there is a file ``go``."""
    sh(
        machine,
        "mkdir -p /var/lib/systemd/linger; touch /var/lib/systemd/linger/ann;"
        "install -d -o ann -m 700 /run/user/$(id -u ann); systemctl start systemd-logind;"
        "systemctl start cron tick.timer slow.timer user@$(id -u ann);"
        "systemctl start --no-block slow.service",
    )


def sh(machine, text: str) -> str:
    """Run shell commands in the container; the first that fails is an error."""
    return machine.run("sh", "-ec", text)


def files(machine) -> dict[str, tuple]:
    """Return content, owner and mode of all crontabs, and of the links that enable timers."""
    folders = ("/etc/systemd/system", *HOMES.values())
    patterns = ["etc/crontab", "etc/cron.d/*", "var/spool/cron/crontabs/*"]
    patterns += [f"{it[1:]}/timers.target.wants/*" for it in folders]
    return {
        str(it.relative_to(machine.root)): (
            it.readlink() if it.is_symlink() else it.read_bytes(),
            it.lstat().st_uid,
            it.lstat().st_mode,
        )
        for pattern in patterns
        for it in machine.root.glob(pattern)
    }


def ticks(machine, by: str, since: int = 0) -> set[str]:
    """Return what ``by`` has run, with its user and variable. Fails if a slot ran twice.

    ``since``: the length that the log had before.
    """
    log = (machine.root / "srv/ticks/log").read_text()
    lines = [it.split() for it in log.splitlines()]
    slots = [(it[0], it[3]) for it in lines]
    assert len(slots) == len(set(slots)), lines
    return {
        " ".join([*it[:2], *it[4:]]) for it in lines[log.count("\n", 0, since) :] if it[2] == by
    }


def last_minute(machine, by: str) -> str:
    """Return the last minute in which ``by`` ran the line of /etc/cron.d/shop."""
    lines = (it.split() for it in (machine.root / "srv/ticks/log").read_text().splitlines())
    return max(it[3] for it in lines if (it[0], it[2]) == ("shop", by))
