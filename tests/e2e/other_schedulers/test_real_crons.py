"""An import moves a crontab line only if the job has the same result as under the real cron.

Debian's cron and BusyBox each run all CASES, which are small crontabs with odd syntax. A result is
the command's output, or None if the command didn't run in that minute. An import either moves a
case into a job, or leaves it in the crontab because that cron refuses it or reads it differently.
"""

import shutil
import sys
from pathlib import Path
from typing import NamedTuple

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
    "echo plain",  # case 0, whose output shows in which minutes a cron has run
    # Backslashes
    r"find /etc/passwd -exec echo {} \\;", r"find /etc/passwd -exec echo {} \;",
    r"echo a.log axlog | sed 's/\\.log/X/g'",
    # Percent signs, after which some crons pass the rest as standard input
    "date -d @0 +%F", r"date -d @0 '+\%F'", "cat%a%b", r"cat%a\%b\\c\d", r"cat%a\\%b", "wc -c%",
    "wc -c%%",
    # Comment signs
    "echo a#b", "echo 'a #b'", "echo a # b",
    # White space
    "echo 'a  b'\t c", "echo a\r",
    # The default environment
    "echo $LOGNAME $HOME; pwd",
)  # fmt: skip
VARIABLES = (
    # Spaces, quotes and other syntax in a value
    "FOO=a", "FOO = a b ", "FOO=' a '", 'FOO=" a"', "FOO=\"'a'\"", "FOO=a # b", "FOO=$HOME",
    "FOO=a\r", "FOO='a '\nFOO=b",
    # Variables that cron sets itself
    "USER=bob", "LOGNAME=bob", "PATH=/bin:/x", 'PATH="/bin:/x"', "SHELL=/bin/bash", "HOME=/tmp",
)  # fmt: skip
DAYS = (
    # Sunday as 0, as 7 and by name
    "* * mon-sun", "* * 1-7", "* * 7", "* * 0-6", "* * SUN-SAT",
    # Steps
    "* * */2", "*/2 * *", "1-31/2 * *", "* */2 *", "* 2-12/2 *",
    # Both a day of the month and a weekday
    "1 * 0-6", "1-31 * 1", "*/1 * 1", "*/1 * 2", "1 * */1",
    # Working days
    "* * 1-5",
)  # fmt: skip
"""The last three fields of a schedule: day of the month, month and weekday."""
CASES = (
    *(f"* * * * * OUT {command}" for command in COMMANDS),
    # Each of these prints the variable that it sets.
    *(f'{text}\n* * * * * OUT echo "[${text.split("=")[0].strip()}]"' for text in VARIABLES),
    *(f"* * {days} OUT echo ran" for days in DAYS),
    # The extensions of other crons: a time zone, an option and a prefix
    *(f"CRON_TZ=Etc/GMT+12\n* {hours} * * * OUT echo ran" for hours in ("0-11", "12-23")),
    "* * * * * -n OUT echo ran",
    "-* * * * * OUT echo ran",
    # A comment that ends with a backslash
    "# comment \\\n* * * * * OUT echo ran",
)
FOLDERS = {"debian": "/var/spool/cron/crontabs", "busybox": "/srv/crontabs"}
OUT = "exec >/srv/out/{}-$(/srv/minute) 2>/dev/null;"
"""For a real cron, this replaces OUT in a case, and sends the output to a file CRON-CASE-MINUTE.
The minute is in the name, because a slow machine may need more than one."""


class Comparison(NamedTuple):
    """The results of one case, and whether an import would move it."""

    case: str
    by_cron: bytes | None
    by_job: bytes | None
    is_moved: bool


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
    """Return the minutes since 1970 in which a cron has run case 0."""
    return [int(file.name.split("-")[2]) for file in machine.root.glob(f"srv/out/{cron}-0-*")]


def is_idle(machine):
    """Both crons sleep until their next minute, and have no living children."""
    lines = machine.run("ps", "-eo", "pid=,ppid=,stat=,comm=").splitlines()
    living = [line.split() for line in lines if " Z" not in line]
    parents = {parent for _, parent, *_ in living}
    crons = [(pid, state) for pid, _, state, name, *_ in living if name in {"cron", "busybox"}]
    idle_crons = [pid for pid, state in crons if state.startswith("S") and pid not in parents]
    return len(crons) == 2 and len(idle_crons) == 2


def result_of_cron(machine, cron, number, minute):
    file = machine.root / f"srv/out/{cron}-{number}-{minute}"
    return file.read_bytes() if file.exists() else None


def result_of_job(machine, crontab, user, minute):
    """Import a crontab, and run the job's command in the container if it is due in that minute."""
    [body] = job_bodies(crontab, Choices(user=user, homes={user: "/srv"}))
    schedule = parse_schedule(body["schedule"], body["timezone"])
    slot_us = minute * 60_000_000
    if schedule.next_us(slot_us - 1) != slot_us:
        return None

    action = body["action"]
    variables = [f"{name}={value}" for name, value in action["env"].items()]
    words = ("env", "-i", "-C", action["cwd"], *variables, *action["argv"])
    machine.run("sh", "-c", '"$@" >/srv/result </dev/null', "sh", *words, check=False)
    return (machine.root / "srv/result").read_bytes()


def compare(machine, cron, number, minute):
    text = CASES[number].replace("OUT ", "") + "\n"
    crontab = parse_crontab(text, Source(name="case", dialect=daemons.dialect_of(cron)))
    stays = daemons.bad_lines(cron, text, system=False) or different_lines(cron, crontab, text)
    return Comparison(
        case=CASES[number],
        by_cron=result_of_cron(machine, cron, number, minute),
        by_job=result_of_job(machine, crontab, f"case{number}", minute),
        is_moved=not stays,
    )


@pytest.fixture(scope="module", params=list(FOLDERS))
def comparisons(machine, request):
    """All cases for one cron, in the first minute in which it has run."""
    cron = request.param
    minute = min(minutes(machine, cron))
    return [compare(machine, cron, number, minute) for number in range(len(CASES))]


def test_a_line_that_is_moved_has_the_same_result_as_under_cron(comparisons):
    moved = [one for one in comparisons if one.is_moved]

    results_by_job = {one.case: one.by_job for one in moved}
    results_by_cron = {one.case: one.by_cron for one in moved}

    assert results_by_job == results_by_cron


def test_the_cases_include_many_that_move_and_many_that_differ(comparisons):
    """The first test would also pass if nothing moved, or if no difference could be noticed."""
    moved = [one.case for one in comparisons if one.is_moved]
    different = [one.case for one in comparisons if one.by_job != one.by_cron]

    assert len(moved) >= 20
    assert len(different) >= 10


def test_both_programs_are_recognized_under_any_name(machine, cron_root):
    (cron_root / "sbin").mkdir()
    crond = cron_root / "sbin/crond"

    shutil.copy(machine.root / "usr/sbin/cron", crond)
    assert installed_cron() == "debian"

    shutil.copy(BUSYBOX, crond)
    assert installed_cron() == "busybox"
