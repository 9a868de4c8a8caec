"""Fuzzes our own parsers with Hypothesis, which edits examples of their input: ``make fuzz``.

A target fails if it raises anything but its parser's declared errors, or if an input needs too much
time or memory. That input is saved in ``.fuzz/``. To repeat it:
``python scripts/fuzz_parsers.py TARGET --replay FILE``.
"""

import argparse
import contextlib
import faulthandler
import re
import resource
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, get_args
from unittest import mock
from zoneinfo import ZoneInfo

import msgspec
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from everbell.cli.files.job_file.body import read_job_file
from everbell.compat import container_labels, crontab
from everbell.compat.both_days import NotImported
from everbell.compat.crontab import files, meanings, names
from everbell.compat.crontab.programs import programs
from everbell.compat.systemd import syntax
from everbell.compat.systemd.jobs import import_timer
from everbell.compat.systemd.service import Manager
from everbell.compat.systemd.units import Directories
from everbell.domain import times
from everbell.domain.command_checks.secrets import secrets_in_shell_text
from everbell.domain.command_checks.traps import new_traps
from everbell.domain.errors import EverbellError, ScheduleError, ValidationError
from everbell.domain.jobs import shell_arguments
from everbell.domain.jobs.actions import CommandAction, ScriptAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.programs import runs_python_unbuffered
from everbell.domain.machines.containers import Container, ContainerList, OfeliaVersion
from everbell.domain.schedule import days_off, parse_schedule
from everbell.domain.schedule.explain import explain
from everbell.domain.secrets import references
from everbell.domain.shell.words import split_words
from everbell.shapes.job import to_draft
from everbell.system import SystemClock

WORK = Path(__file__).resolve().parents[1] / ".fuzz"
NOW_US = 1_798_761_600_000_000  # 2027-01-01: fixed, so that a saved input fails again
ZONE = "Europe/Berlin"
MAX_INPUT_BYTES = 4096
MAX_INPUT_S = 10  # the machine may be busy
MAX_MEMORY_MB = 1024


def read_schedule(data: bytes) -> None:
    """Lines: a schedule, its zone, ``on_day_off``, and exclusions. Each is also read as a time."""
    lines = data.decode(errors="replace").split("\n")
    for line in lines:
        with contextlib.suppress(ValueError):
            times.parse_duration(line)
        with contextlib.suppress(ValueError):
            times.parse_time(line, NOW_US, ZoneInfo(ZONE))
    text, zone, on_day_off = [*lines, "", ""][:3]
    try:
        schedule = parse_schedule(
            text, zone or ZONE, start_us=0, on_day_off=on_day_off or None, exclude=lines[3:]
        )
    except ScheduleError:
        return
    explain(schedule, NOW_US, 3)
    days_off.no_slot_note(schedule, NOW_US)
    days_off.excluded_warning(schedule, NOW_US)


def read_crontab(data: bytes) -> None:
    """Read the bytes as a user's crontab and as a system crontab, in different dialects."""
    text = files.decoded(data)
    for source in (
        crontab.Source(name="user", timezone=ZONE),
        crontab.Source(name="system", system=True, dialect="busybox"),
        crontab.Source(name="seconds", dialect="supercronic"),
    ):
        parsed = crontab.parse_crontab(text, source)
        crontab.job_bodies(parsed, crontab.Choices())
        meanings.different_lines("debian", parsed, text)
        meanings.different_lines("busybox", parsed, text)


def read_units(data: bytes) -> None:
    """A timer, a form feed, and its service. No other file that they name is read."""
    text = data.decode(errors="surrogateescape")
    timer, _, service = text.partition("\f")
    units = {"a.timer": timer, "a.service": service}
    syntax.variables(text)
    # `EnvironmentFile=/*/*` would make the parser list the folders of this machine.
    no_listing = mock.patch("glob.glob", lambda pattern: [pattern])
    with tempfile.TemporaryDirectory() as folder, no_listing, contextlib.suppress(NotImported):
        for name in units:
            Path(folder, name).touch()
        directories = Directories(Path(folder), lambda file: units.get(file.name, "A='b c'\n"))
        import_timer("a.timer", Manager("host", directories, is_local=False), ZONE)


def read_labels(data: bytes) -> None:
    """A container's labels, each as ``NAME=VALUE`` in a line, for each version of Ofelia."""
    lines = data.decode(errors="replace").split("\n")
    labels = dict(line.partition("=")[::2] for line in lines)
    containers = (Container(name="db", labels=labels),)
    for version in get_args(OfeliaVersion):
        for job in container_labels.read_labels(
            ContainerList(containers=containers, ofelia=version)
        ):
            if isinstance(job, container_labels.Labeled):
                with contextlib.suppress(ValidationError):
                    to_draft(job.body)


def read_shell_text(data: bytes) -> None:
    """Read the text as a line for a shell, as a script, and as the words of a command."""
    text = data.decode(errors="replace")
    commands = [("sh", "-c", text)]
    with contextlib.suppress(ValueError):
        commands.append(("env", *split_words(text)))
    for argv in commands:
        shell_arguments.deliver(argv, ["--dry-run"])
        shell_arguments.replaced_variables(argv)
        secrets_in_shell_text(argv)
    names.slug(text)
    programs(text)
    for action in (CommandAction(argv=commands[-1]), ScriptAction(text=text)):
        runs_python_unbuffered(action)
        definition = Definition(name="job", action=action, data={"text": text})
        for trap in new_traps(definition, None, ["sh"]):
            trap.fix("job", "")
        list(references.reference_problems(definition))
        references.fill(definition, dict.fromkeys(references.names_in(definition), 'a"b'))
    assert references.unescaped(references.as_plain_text(text)) == text


def read_jobs(data: bytes) -> None:
    """Read the bytes as a file of jobs in each format."""
    # An exclusion such as `@FILE` would make the parser open any file of this machine.
    no_calendars = mock.patch("everbell.cli.files.job_file.body.CalendarFiles.fill", id)
    with tempfile.TemporaryDirectory() as folder, no_calendars:
        for suffix in ("toml", "yaml", "json"):
            file = Path(folder, f"jobs.{suffix}")
            file.write_bytes(data)
            with contextlib.suppress(EverbellError):
                body = msgspec.json.decode(msgspec.json.encode(read_job_file(str(file)).body))
                for job in body["jobs"]:
                    to_draft(job)


class Target(NamedTuple):
    """A function that gives bytes to some parsers, and examples of their input."""

    read: Callable[[bytes], None]
    seeds: tuple[str, ...]


TARGETS = {
    "schedules": Target(
        read_schedule,
        (
            "5 9-17/2 1,15,L * MON-FRI\nAmerica/New_York\nnext\n--12-24..--01-06\nsat 22:00-06:00",
            "0 H(0-29) 2~4 LW JAN-JUN ? 2027-2030\n\n\n2027-04-20T18:00..2027-04-22T06:00+02:00",
            "CRON_TZ=Asia/Tokyo 30 2 * * 5#2,0L\n\nprevious\n2027-01-08\nmon-wed",
            "the 1st and last working day of the month at 09:00 and 5:30pm",
            "every 2 weeks on Monday and Friday at noon",
            "every 10 minutes, from 06:00 to 20:59, on weekdays",
            "every 45 minutes between 7am and 3pm; every 4 days at 07:00; 0 8 30L * *",
            "nightly at 1:30 except Sundays, starting 2027-01-04",
            "cron(0 12 ? * 2-6 *)",
            "on monday,friday at 10:00PM",
            "times 02:00,14:30:15",
            "interval 01:05:30",
            "@every 1h30m",
            "@at 2027-03-28T02:30",
            "1 hour and 30 min\nin 2h\n3.5d ago\nnow + 1w\nfriday at 6 pm\n2027-03-29T01:00:00Z",
        ),
    ),
    "crontabs": Target(
        read_crontab,
        (
            "MAILTO=ops\nPATH='/bin'\n# Nightly dump\n30 2 * * mon-sun cd /a && dump >log 2>&1\n",
            "CRON_TZ=Asia/Tokyo\nRANDOM_DELAY=5\n@daily root nice -n 5 flock -n /l tool\r\n",
            '-0 4 1~9 * * -n mail -s "$(date +\\%F)" root%hello%world\n@reboot sudo start # it\n',
            "*/5 * * * * * 2027 test -d /run/systemd/system || run-parts /etc/cron.daily\n",
        ),
    ),
    "systemd": Target(
        read_units,
        (
            (
                "[Timer]\nOnCalendar=Mon..Fri *-*-01,15 02:00/4:30 Europe/Berlin\nPersistent=true\n"
                "RandomizedDelaySec=1h 30min\n\f[Unit]\nDescription=%i\nConditionPathExists=|/a\n"
                '[Service]\nType=oneshot\nEnvironment="A=b c" D=\\x41\nEnvironmentFile=-/etc/a\n'
                "ExecStartPre=-/bin/true\nExecStart=/bin/sh -c 'dump ${A}' $D \\\n --all\n"
            ),
            (
                "[Timer]\nOnCalendar=*-02~03\nOnCalendar=weekly\nOnUnitActiveSec=5m\nOnBootSec=1\n"
                "\f[Service]\nUser=root\nWorkingDirectory=~\nUMask=0027\nNice=5\nTimeoutSec=2h\n"
                "SuccessExitStatus=1 TEMPFAIL\nExecStart=@/bin/a b ; /bin/c\n"
            ),
        ),
    ),
    "labels": Target(
        read_labels,
        (
            (
                "everbell.dump.schedule=0 2 * * *\neverbell.dump.command=sh -c 'dump \"$DB\"' > a\n"
                "everbell.dump.retries=3\neverbell.dump.ok-codes=0, 24\neverbell.dump.timeout=5m\n"
                "everbell.dump.tags=a,b\neverbell.dump.min-duration=1s\neverbell.dump.misfire=skip"
            ),
            (
                "ofelia.enabled=true\nofelia.job-exec.a.schedule=0 */5 1-3 ? JAN mon\n"
                "ofelia.job-exec.a.command=echo (a 'b') `c` \\d\nofelia.job-exec.a.no-overlap=1\n"
                'ofelia.job-exec.a.environment=["A=b"]\nofelia.job-exec.a.user=root'
            ),
            (
                "ofelia.enabled=true\nofelia.service=true\nofelia.job-run.b.container=db\n"
                "ofelia.job-run.b.schedule=TZ=Asia/Tokyo @every 1h30m"
            ),
        ),
    ),
    "shell": Target(
        read_shell_text,
        (
            "MODE=prod nice -n 5 report --to \"$1\" 'a b' >>/var/log/a 2>&1 # nightly",
            "sudo -u backup bash -o pipefail -ec 'eval \"$1\"' name '${secret.TOKEN}'",
            "#!/usr/bin/env python3 -u\nprint('${ secrets.a}', '${secret.!b}')",
            'for x in "$@"; do case $x in a|b) echo `date` | tee ${2};; esac; shift; done',
        ),
    ),
    "job-files": Target(
        read_jobs,
        (
            (
                'project = "a"\n[defaults]\ntimezone = "UTC"\n[[jobs]]\nname = "a"\ntimeout = 1.5\n'
                'exclude = [2027-01-01]\n[jobs.action]\nkind = "command"\nargv = ["a", """b"""]\n'
                "env = { A = 1.10, 'b.c' = true }\n"
            ),
            (
                "defaults: &all\n  retry: {max: 3}\njobs:\n  - <<: *all\n    name: a\n"
                "    schedule: 0 2 * * *\n    start_at: 2027-01-01T02:00:00Z\n    action:\n"
                "      kind: script\n      text: |\n        echo no\n"
            ),
            (
                '{"format_version": 1, "jobs": [{"name": "a", "then": [{"job": "b"}], "data": 1e3,'
                ' "action": {"kind": "http", "url": "https://example.com", "headers": {"A": 1}}}]}'
            ),
        ),
    ),
}


@st.composite
def edited(draw: st.DrawFn, seeds: list[bytes]) -> bytes:
    """Draw a seed in which a few short ranges are replaced. Random bytes would rarely parse."""
    words = sorted({word for seed in seeds for word in re.findall(rb"\w+|\W", seed)})
    piece = st.one_of(
        st.sampled_from(words),
        st.integers(min_value=0).map(lambda number: b"%d" % number),
        st.text(max_size=3).map(str.encode),
        st.binary(max_size=3),
    )
    data = draw(st.sampled_from(seeds))
    for _ in range(draw(st.integers(1, 6))):
        start = draw(st.integers(0, len(data)))
        end = start + draw(st.integers(0, 12))
        inserted = b"".join(draw(st.lists(piece, max_size=3)))
        # Long repetitions find deep recursion and slow patterns.
        repeats = draw(st.sampled_from((1, 1, 1, 1, 2, 1000)))
        data = data[:start] + inserted * repeats + data[end:]
    return data[:MAX_INPUT_BYTES]


def fuzz(name: str, seconds: int) -> None:
    """Fuzz one target. Raises what that raises; an input that hangs ends the process."""
    target = TARGETS[name]
    WORK.mkdir(exist_ok=True)
    latest_input = WORK / name
    memory = MAX_MEMORY_MB << 20
    resource.setrlimit(resource.RLIMIT_DATA, (memory, memory))
    count = 0

    @settings(
        max_examples=500,
        deadline=None,
        database=None,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )
    @given(edited([seed.encode() for seed in target.seeds]))
    def read_batch(data: bytes) -> None:
        nonlocal count
        count += 1
        # Hypothesis ends with the smallest input that fails, so that one stays in the file.
        latest_input.write_bytes(data)
        faulthandler.dump_traceback_later(MAX_INPUT_S, exit=True)
        try:
            target.read(data)
        finally:
            faulthandler.cancel_dump_traceback_later()

    clock = SystemClock()
    end_s = clock.monotonic() + seconds
    while clock.monotonic() < end_s:
        read_batch()
    latest_input.unlink(missing_ok=True)
    print(f"{count} inputs passed")


def main() -> int:
    """Run the targets one after the other, each in its own process; return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target", nargs="?", choices=TARGETS, help="default: all")
    parser.add_argument("--seconds", type=int, default=300, help="for each target")
    parser.add_argument("--replay", type=Path, help="give the target only this file")
    arguments = parser.parse_args()
    if arguments.target is None:
        command = [sys.executable, __file__, f"--seconds={arguments.seconds}"]
        failed = [name for name in TARGETS if subprocess.call([*command, name])]
        print(f"failed: {', '.join(failed)}" if failed else "no target failed")
        return 1 if failed else 0
    if arguments.replay:
        TARGETS[arguments.target].read(arguments.replay.read_bytes())
    else:
        print(f"fuzzing {arguments.target} for {arguments.seconds} s", flush=True)
        fuzz(arguments.target, arguments.seconds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
