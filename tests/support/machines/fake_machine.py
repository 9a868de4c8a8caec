"""A directory that stands for the root of a machine, with crontabs and timers."""

import json
import shutil

from everbell.cli.importing.moving import cron_minute

SPOOL = "var/spool/cron/crontabs"
UNITS = "etc/systemd/system"
RUN_PARTS = "17 * * * * root cd / && run-parts --report /etc/cron.hourly\n"
MOVE = ("import", "machine", "--move", "--yes")
PROGRAMS = {
    "debian": "Syntax error, this crontab file will be ignored",
    "cronie": "bad value of RANDOM_DELAY",
    "busybox": "BusyBox v1.35.0",
    "unknown": "dillon's cron daemon",
}


class FakeMachine:
    def __init__(self, root, cli):
        self.root, self.cli = root, cli

    def write(self, name, text, user="root"):
        file = self.root / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(text.encode("latin-1"))
        file.chmod(0o600 if SPOOL in name else 0o644)
        shutil.chown(file, user)
        return file

    def timer(self, name, lines="OnCalendar=daily"):
        self.write(f"{UNITS}/{name}.service", f"[Service]\nExecStart=/bin/echo {name}\n")
        file = self.write(f"{UNITS}/{name}.timer", f"[Timer]\n{lines}\n")
        link = self.root / UNITS / "timers.target.wants" / file.name
        link.parent.mkdir(exist_ok=True)
        link.symlink_to(file)
        return link

    def install(self, cron):
        self.write("usr/sbin/cron" + "d" * (cron != "debian"), PROGRAMS[cron])

    def fill(self):
        self.write(f"{SPOOL}/root", "A=1\n# backup\n0 1 * * * echo same\n")
        self.write(f"{SPOOL}/daemon", "# backup\n0 1 * * * echo same\n", "daemon")
        self.write("etc/crontab", f"{RUN_PARTS}# backup\n0 2 * * * root echo same\n")
        self.write("etc/cron.d/shop", "0 3 * * * daemon echo shop\n")
        self.timer("backup")

    def __call__(self, *words):
        assert self.cli(*words) == 0, self.cli.err
        return self.cli.out + self.cli.err

    def jobs(self):
        self("job", "list", "--json")
        return {it["name"]: it for it in json.loads(self.cli.out)["data"]}

    def files(self):
        found = (it for it in self.root.rglob("*") if "everbell-moved" not in str(it))
        return {it: (it.read_bytes(), it.stat().st_uid) for it in found if it.is_file()}


class Killed(BaseException):
    pass


def fake_machine(ready, cron_root, monkeypatch):
    monkeypatch.setattr("everbell.compat.crontab.files.ETC", cron_root / "etc")
    monkeypatch.setattr("everbell.compat.systemd.units.SYSTEM", (cron_root / "etc",))
    monkeypatch.setattr("everbell.importing.timer_jobs.DEFAULT", cron_root / UNITS)
    monkeypatch.setattr(cron_minute, "wait_for_quiet", lambda: None)
    return FakeMachine(cron_root, ready)
