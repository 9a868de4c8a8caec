"""Describes the machine whose crontab or timers are imported: its name and its time zone.

A crontab belongs to one machine, but in a cluster any node may run a job. So an import binds its
jobs to that machine with ``run_on``, if another machine could take them.
"""

import os
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

from everbell.domain.errors import UserError
from everbell.domain.machines.machines import ALONE

ETC = Path("/etc")


def host_of(run_on: str) -> str:
    """Return the machines that ``run_on`` selects as one word, such as ``web1`` for ``host=web1``.

    The word is part of the ``owner`` of imported jobs. So crontabs for different machines have
    different owners, even if they had the same path.
    """
    return re.sub(r"[^\w.-]", "-", run_on.removeprefix("host="))


def sandbox_refusal(*, is_agent: bool) -> UserError:
    """Return the error for new jobs that would run in the sandbox of Everbell's systemd service."""
    message = "the service's sandbox keeps jobs from sudo, mail, /etc and other users' files"
    command = f"everbell service install{' --agent' if is_agent else ''} --no-sandbox"
    hint = f"as root, `{command}` gives jobs the rights that they have under cron and systemd"
    return UserError(f"nothing is imported, because {message}", hint=hint)


def binding(nodes: Sequence[Mapping[str, Any]], host: str, *, is_shared: bool) -> dict[str, str]:
    """Return the field that keeps jobs on a machine; none if the cluster can't have another one.

    Host names change (containers get a new one at each start), so jobs are bound only if needed.
    ``nodes`` are as the API shows them. ``is_shared``: several machines can use the database.
    A node with the label ``ALONE`` has a database that no other machine can use.
    """
    # Agents never take jobs that aren't bound, so only the agent of this machine matters.
    relevant = [node for node in nodes if "agent" not in node["roles"] or node["host"] == host]
    if relevant:
        is_only_machine = all(ALONE in node["labels"] and node["host"] == host for node in relevant)
    else:
        is_only_machine = not is_shared
    return {} if is_only_machine else {"run_on": f"host={host}"}


def local_zone() -> str:
    """Return the name of this machine's time zone; UTC if it is unknown."""
    zone = os.environ.get("TZ", "").removeprefix(":")
    if zone in {"", str(ETC / "localtime")}:
        zone = _system_zone()
    elif zone.startswith("/"):
        _, _, zone = os.path.realpath(zone).partition("/zoneinfo/")
    try:
        return ZoneInfo(zone).key if zone else "UTC"
    except KeyError, OSError, ValueError:
        return "UTC"


def differs_from_clock(zone: str, localtime: Path, now_us: int) -> bool:
    """Return whether a zone is known to have other times than a zone file in the coming year."""
    try:
        with localtime.open("rb") as file:
            clock = ZoneInfo.from_file(file)
    except OSError, ValueError:
        return False
    now = datetime.fromtimestamp(now_us / 1e6, UTC)
    instants = (now + timedelta(weeks=week) for week in range(52))
    return any(
        at.astimezone(clock).utcoffset() != at.astimezone(ZoneInfo(zone)).utcoffset()
        for at in instants
    )


def _system_zone() -> str:
    """Return the name of the zone in /etc/localtime, which cron and systemd use; "" = unknown."""
    target = os.path.realpath(ETC / "localtime")
    folder, _, linked = target.partition("/zoneinfo/")
    try:
        named = (ETC / "timezone").read_text(encoding="utf-8").strip()
    except OSError:
        return linked
    # In a container, the host's zone may be mounted over the link's target.
    if not linked or os.path.ismount(target):
        return named or linked
    # `timedatectl` may change only the link, and leave the name as it was.
    is_current = os.path.realpath(f"{folder}/zoneinfo/{named}") == target
    return named if is_current else linked
