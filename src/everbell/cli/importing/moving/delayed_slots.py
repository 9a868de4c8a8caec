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

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from everbell.cli.api import Api
from everbell.cli.importing.moving import record
from everbell.cli.importing.moving.record import Original
from everbell.cli.importing.moving.systemctl import systemctl
from everbell.cli.messages import note, plain
from everbell.cli.server.service_host import run_program
from everbell.client.errors import Conflict, Forbidden, Invalid
from everbell.compat.crontab import files
from everbell.config.limited_files import MIB, FileKind
from everbell.config.secrets import write_private
from everbell.domain.errors import ConfigError
from everbell.domain.record import Record
from everbell.domain.schedule import parse_schedule
from everbell.domain.times import DAY_US, US, time_text

if TYPE_CHECKING:
    from everbell.cli.responses import JobJson

OLDEST_US = 7 * DAY_US
"""A persistent timer can owe a slot from before a boot. Its job catches up for this long."""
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
    # Release 1.13 refuses a record with unknown fields, so these facts have their own file.
    return record.directory() / "stops.json"


def load_stops() -> dict[str, Stop]:
    """Return the stops of an unfinished move, by the name of the original."""
    try:
        return msgspec.json.decode(_FILE.read_bytes(_file()), type=dict[str, Stop])
    except (OSError, msgspec.DecodeError):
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


def _instant_us(text: str) -> int | None:
    try:
        instant = datetime.strptime(text, "%a %Y-%m-%d %H:%M:%S UTC").replace(tzinfo=UTC)
    except ValueError:  # "n/a", or empty
        return None
    return int(instant.timestamp()) * US


def hand_over(api: Api, job: JobJson, original: Original, line: str, stop: Stop) -> None:
    """Make a job that was just enabled run its original's last slot, unless the original has.

    ``line`` is the job's crontab line, or "" for a timer. A repeated call changes nothing.
    """
    has_delay = job["jitter"] or original.timer
    if not (has_delay and job["schedule"]) or "@every" in job["schedule"]:
        return
    schedule = parse_schedule(job["schedule"], job["timezone"])
    slot_us = schedule.previous_us(stop.at_us + 1)
    if slot_us is None or stop.at_us - slot_us > OLDEST_US:
        return
    following_us = schedule.next_us(slot_us)
    next_run_us = _us(job["next_run"]) if job["next_run"] else None
    is_planned = next_run_us is not None and (following_us is None or next_run_us < following_us)
    is_in_delay = stop.at_us - slot_us <= job["jitter"] * US

    is_owed: bool | None = False
    if stop.settled_us is not None:
        is_owed = slot_us > stop.settled_us
    elif is_in_delay:
        is_owed = None if original.timer else _is_owed_by_cron(original, line, slot_us)

    if is_planned and not is_owed:
        api.call("jobs_skip_next", job["uuid"], body={"reason": "its original had this slot"})
    if is_owed is None:
        _ask_to_check(job, slot_us, "it is unknown whether the original has started that slot")
    elif is_owed and not is_planned:
        # The job's own time for the slot has passed, and is at most its jitter after the slot.
        until_us = min(slot_us + int(job["jitter"] * US), _us(job["updated_at"]))
        if following_us is not None:
            until_us = min(until_us, following_us - 1)
        _queue(api, job, slot_us, max(slot_us, until_us))


def _us(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp() * US)


def _iso(at_us: int) -> str:
    return datetime.fromtimestamp(at_us / US, UTC).isoformat()


def _queue(api: Api, job: JobJson, slot_us: int, until_us: int) -> None:
    """Backfill the job's slot in a period. That starts nothing if the slot already has a run."""
    reason = "its original was still delaying this slot"
    body = {"from": _iso(slot_us), "to": _iso(until_us), "max": 1, "reason": reason}
    try:
        filled = api.call("jobs_backfill", job["uuid"], body=body)["data"]
    except (Conflict, Forbidden, Invalid) as error:
        _ask_to_check(job, slot_us, error.message)
        return
    if filled["slots"]:
        note(plain(f"`{job['name']}` runs its slot of {time_text(slot_us)} now: {reason}"))


def _ask_to_check(job: JobJson, slot_us: int, why: str) -> None:
    command = shlex.join(["everbell", "job", "run", str(job["id"])])
    note(
        plain(
            f"`{job['name']}` doesn't run its slot of {time_text(slot_us)}: {why};"
            f" if that work isn't done, use `{command}`"
        )
    )


def _is_owed_by_cron(crontab: Original, line: str, slot_us: int) -> bool | None:
    """Return whether cron's log lacks a start of this line since a slot; None = it can't say."""
    if crontab.cron != "cronie":
        return False  # other crons have no random delay
    user, command = _user_and_command(Path(crontab.path), line)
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


def _user_and_command(path: Path, line: str) -> tuple[str, str]:
    """Return a line's user, and its command as cron passes it to the shell."""
    is_system = not files.is_spool(path.parent)
    time_fields = 1 if line.lstrip().startswith("@") else 5
    fields = line.split(maxsplit=time_fields + 1 if is_system else time_fields)
    before_input = re.split(r"(?<!\\)%", fields[-1])[0]
    return fields[-2] if is_system else path.name, before_input.replace("\\%", "%").strip()


def _cron_log(since_us: int) -> str:
    if not os.path.isdir(record.ROOT / "run/systemd/journal"):  # noqa: PTH112
        return ""
    options = ("--identifier=CROND", "--output=short-unix", "--all", "--quiet")
    try:
        return run_program("journalctl", *options, f"--since=@{since_us // US}")
    except ConfigError:
        return ""
