"""Runs a slot exactly once if a move comes between its time and its delayed start.

A timer for 02:00 with 30 minutes of random delay is moved at 02:10. The timer and the job each have
their own delay, so there are four cases:

the timer at 02:10 | the job's time is 02:05 | the job's time is 02:20
--- | --- | ---
has started the slot | nothing to do | skip that run
is still waiting | queue a backfill | nothing to do

systemd knows when a timer last elapsed, which also covers ``AccuracySec=``. For a line below
``RANDOM_DELAY``, cronie's log in the journal shows whether it has started.
"""

import os
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from everbell.bootstrap.system_programs import run_program
from everbell.compat.crontab import files
from everbell.compat.crontab.model import Source
from everbell.compat.crontab.parse import parse_crontab
from everbell.compat.systemd import syntax
from everbell.config.limited_files import MIB, FileKind
from everbell.config.secrets import write_private
from everbell.domain.errors import ConfigError
from everbell.domain.record import Record
from everbell.domain.times import DAY_US, US
from everbell.importing import record
from everbell.importing.live_timers import Timer
from everbell.importing.record import Original
from everbell.importing.systemctl import systemctl

_FILE = FileKind("the times of a move", 16 * MIB, ConfigError)
_LOGGED_START = re.compile(
    r"^(\d+)\.\d+ \S+ CROND\[\d+\]: \(([^)\n]+)\) CMD \((.*)\)$", re.MULTILINE
)


class Stop(Record, frozen=True):
    """When a move switched an original off."""

    at_us: int
    # A timer owes no slot up to this time. None = it is unknown, or this is a crontab.
    settled_us: int | None = None


def _file() -> Path:
    # The previous release refuses a record with unknown fields, so these have their own file.
    return record.directory() / "stops.json"


def load_stops() -> dict[str, Stop]:
    """Return the stops of an unfinished move, by the name of the original."""
    try:
        return msgspec.json.decode(_FILE.read_bytes(_file()), type=dict[str, Stop])
    except OSError, msgspec.DecodeError:
        return {}


def save_stops(stops: Mapping[str, Stop]) -> None:
    """Store the stops, so that an interrupted move still has them. Raises OSError."""
    if stops:
        write_private(_file(), msgspec.json.encode(stops), replace=True)
    else:
        _file().unlink(missing_ok=True)


def timer_settled_us(timer: Original) -> int | None:
    """Return the time up to which a timer that was just stopped owes no slot; None = unknown.

    Call it before ``daemon-reload``, which makes systemd forget a disabled timer.
    """
    names = "-pLastTriggerUSec,InactiveExitTimestamp,Persistent"
    lines = systemctl(timer.user, "show", names, timer.timer).splitlines()
    values = dict(line.partition("=")[::2] for line in lines)
    active_since_us = _instant_us(values.get("InactiveExitTimestamp", ""))
    elapsed_us = _instant_us(values.get("LastTriggerUSec", ""))
    if active_since_us is None:
        return None
    # Only a persistent timer catches up on a slot from before its own start.
    if elapsed_us is not None and values.get("Persistent") == "yes":
        return elapsed_us
    return max(active_since_us, elapsed_us or 0)


def stamped_us(timer: Timer) -> int | None:
    """Return when a persistent timer last elapsed, even if it is stopped; None = unknown."""
    if not syntax.is_true(timer.units.load(timer.name).last("Persistent")):
        return None
    account = timer.units.account
    folder = f"{account.pw_dir.lstrip('/')}/.local/share" if account else "var/lib"
    stamp = record.ROOT / folder / "systemd/timers" / f"stamp-{timer.name}"
    try:
        return stamp.stat().st_mtime_ns // 1000
    except OSError:
        return None


def last_start_us(timer: Timer, service: str) -> int | None:
    """Return when this machine's systemd last started a timer's service; None = unknown."""
    try:
        text = systemctl(timer.user, "show", "--value", "-pInactiveExitTimestamp", service)
    except ConfigError:
        return None
    return _instant_us(text)


def _instant_us(text: str) -> int | None:
    try:
        instant = datetime.strptime(text, "%a %Y-%m-%d %H:%M:%S UTC").replace(tzinfo=UTC)
    except ValueError:  # "n/a", or empty
        return None
    return int(instant.timestamp()) * US


def is_owed_by_cron(crontab: Original, line: str, slot_us: int) -> bool | None:
    """Return whether cron's log lacks a start of this line since a slot; None = it can't say."""
    if crontab.cron != "cronie":
        return False  # other crons have no random delay
    path = Path(crontab.path)
    source = Source(name=crontab.path, system=not files.is_spool(path.parent))
    [entry] = parse_crontab(line, source).entries
    user = entry.user or path.name
    command = entry.command.strip()
    # cronie doesn't log a line that begins with `-`, and escapes unusual characters.
    if line.lstrip().startswith("-") or not (command.isascii() and command.isprintable()):
        return None
    # Earlier starts of any line show that cron logs here at all.
    starts = _LOGGED_START.findall(_cron_log(slot_us - DAY_US))
    if not starts:
        return None
    return not any(
        int(at_s) * US >= slot_us and (logged_user, logged.strip()) == (user, command)
        for at_s, logged_user, logged in starts
    )


def _cron_log(since_us: int) -> str:
    if not os.path.isdir(record.ROOT / "run/systemd/journal"):  # noqa: PTH112
        return ""
    options = ("--identifier=CROND", "--output=short-unix", "--all", "--quiet")
    try:
        return run_program("journalctl", *options, f"--since=@{since_us // US}")
    except ConfigError:
        return ""
