"""Debian's cron and BusyBox run odd lines. Each line stays, or its job has the same result."""

import shutil
import sys
from pathlib import Path

import pytest

from everbell.compat.crontab import Choices, Source, daemons, job_bodies, parse_crontab
from everbell.compat.crontab.installed import installed_cron
from everbell.compat.crontab.meanings import different_lines
from everbell.domain.schedule import parse_schedule
from support.machines import real_cron
from support.machines.booted_machine import booted
from support.processes.nodes import until
from support.requirements import require

pytestmark = [pytest.mark.timeout(300), pytest.mark.xdist_group("systemd")]
BUSYBOX = Path(sys.prefix) / "busybox/bin/busybox"
COMMANDS = (
    "echo plain", r"find /etc/passwd -exec echo {} \\;", r"find /etc/passwd -exec echo {} \;",
    r"echo a.log axlog | sed 's/\\.log/X/g'", "date -d @0 +%F", r"date -d @0 '+\%F'", "cat%a%b",
    r"cat%a\%b\\c\d", r"cat%a\\%b", "wc -c%", "wc -c%%", "echo a#b", "echo 'a #b'", "echo a # b",
    "echo 'a  b'\t c", "echo a\r", "echo $LOGNAME $HOME; pwd",
)  # fmt: skip
VARIABLES = (
    "FOO=a", "FOO = a b ", "FOO=' a '", 'FOO=" a"', "FOO=\"'a'\"", "FOO=a # b", "FOO=$HOME",
    "FOO=a\r", "FOO='a '\nFOO=b", "USER=bob", "LOGNAME=bob", "PATH=/bin:/x", 'PATH="/bin:/x"',
    "SHELL=/bin/bash", "HOME=/tmp",
)  # fmt: skip
DAYS = (
    "* * mon-sun", "* * 1-7", "* * 7", "* * 0-6", "* * SUN-SAT", "* * */2", "*/2 * *", "1-31/2 * *",
    "* */2 *", "* 2-12/2 *", "1 * 0-6", "1-31 * 1", "*/1 * 1", "*/1 * 2", "1 * */1", "* * 1-5",
)  # fmt: skip
CASES = (
    *(f"* * * * * OUT {command}" for command in COMMANDS),
    *(f'{text}\n* * * * * OUT echo "[${text.split("=")[0].strip()}]"' for text in VARIABLES),
    *(f"* * {days} OUT echo ran" for days in DAYS),
    *(f"CRON_TZ=Etc/GMT+12\n* {hours} * * * OUT echo ran" for hours in ("0-11", "12-23")),
    "* * * * * -n OUT echo ran",
    "-* * * * * OUT echo ran",
    "# comment \\\n* * * * * OUT echo ran",
)
FOLDERS = {"debian": "/var/spool/cron/crontabs", "busybox": "/srv/crontabs"}
# The minute is in the name, because a slow machine may need more than one.
OUT = "exec >/srv/out/{}-$(/srv/minute) 2>/dev/null;"


def crontab_of(cron, number):
    return CASES[number].replace("OUT", OUT.format(f"{cron}-{number}")) + "\n"


@pytest.fixture(scope="module")
def machine():
    """A container in which both crons have run each case, as a user of its own."""
    require("busybox")
    with booted() as machine:
        real_cron.unpack(machine)
        shutil.copy(BUSYBOX, machine.root / "srv/busybox")
        machine.file("/srv/minute", "#!/bin/sh\necho $(($(/bin/date +%s) / 60))\n", 0o755)
        with (machine.root / "etc/passwd").open("a") as accounts:
            for number in range(len(CASES)):
                accounts.write(f"case{number}:*:{40000 + number}:65534::/srv:/bin/sh\n")
                for cron, folder in FOLDERS.items():
                    machine.file(f"{folder}/case{number}", crontab_of(cron, number), 0o600)
        real_cron.sh(
            machine,
            "mkdir -m 777 /srv/out; ln -sf /usr/share/zoneinfo/UTC /etc/localtime;"
            "rm -f /etc/cron.d/* /etc/crontab; systemctl daemon-reload; systemctl start cron;"
            "systemd-run -u busybox -E SHELL=/bin/sh /srv/busybox crond -f -c /srv/crontabs",
        )
        until(lambda: all(minutes(machine, cron) for cron in FOLDERS), 150, "both crons have run")
        until(lambda: is_idle(machine), 60, "the commands have ended")
        machine.run("systemctl", "stop", "cron", "busybox")
        yield machine


def minutes(machine, cron):
    return [int(file.name.split("-")[2]) for file in machine.root.glob(f"srv/out/{cron}-0-*")]


def is_idle(machine):
    """Both crons sleep until their next minute, and have no living children."""
    lines = machine.run("ps", "-eo", "pid=,ppid=,stat=,comm=").splitlines()
    rows = [line.split() for line in lines if " Z" not in line]
    crons = [row for row in rows if row[3] in {"cron", "busybox"}]
    parents = {row[1] for row in rows}
    return len(crons) == 2 and all(row[2][0] == "S" and row[0] not in parents for row in crons)


def result_of_job(machine, crontab, user, minute):
    [body] = job_bodies(crontab, Choices(user=user, homes={user: "/srv"}))
    slot_us, action = minute * 60_000_000, body["action"]
    if parse_schedule(body["schedule"], body["timezone"]).next_us(slot_us - 1) != slot_us:
        return None
    variables = [f"{name}={value}" for name, value in action["env"].items()]
    words = ("env", "-i", "-C", action["cwd"], *variables, *action["argv"])
    machine.run("sh", "-c", '"$@" >/srv/result </dev/null', "sh", *words, check=False)
    return (machine.root / "srv/result").read_bytes()


@pytest.mark.parametrize("cron", FOLDERS)
def test_a_line_stays_or_has_the_same_result(machine, cron):
    minute, moved, different = min(minutes(machine, cron)), set(), {}
    for number, case in enumerate(CASES):
        text = case.replace("OUT ", "") + "\n"
        crontab = parse_crontab(text, Source(name="case", dialect=daemons.dialect_of(cron)))
        file = machine.root / f"srv/out/{cron}-{number}-{minute}"
        by_cron = file.read_bytes() if file.exists() else None
        if by_cron != (by_job := result_of_job(machine, crontab, f"case{number}", minute)):
            different[case] = (by_cron, by_job)
        if not (
            daemons.bad_lines(cron, text, system=False) or different_lines(cron, crontab, text)
        ):
            moved.add(case)
    assert {case: different[case] for case in moved & different.keys()} == {}
    assert len(moved) >= 20
    assert len(different) >= 10, "the comparison notices differences"


def test_both_programs_are_recognized_under_any_name(machine, cron_root):
    (cron_root / "sbin").mkdir()
    for cron, program in {"debian": machine.root / "usr/sbin/cron", "busybox": BUSYBOX}.items():
        shutil.copy(program, cron_root / "sbin/crond")
        assert installed_cron() == cron
