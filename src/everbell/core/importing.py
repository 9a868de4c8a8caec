"""The machine that imported jobs come from: its name and time zone, and binding them to it."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

from everbell.domain.machines.machines import ALONE


def host_of(run_on: str) -> str:
    """Return the name of the machines with a label, for the owner of their jobs.

    Crontabs for different machines have different owners, even if they had the same path.
    """
    return re.sub(r"[^\w.-]", "-", run_on.removeprefix("host="))


def binding(nodes: Sequence[Mapping[str, Any]], host: str, *, is_shared: bool) -> dict[str, str]:
    """Return the field that keeps jobs on a machine; none if the cluster can't have another one.

    Host names change (containers get a new one at each start), so jobs are bound only if needed.
    ``nodes`` have their public form. ``is_shared``: several machines can use the database.
    """
    # Agents never take jobs that aren't bound, so only the agent of this machine matters.
    nodes = [node for node in nodes if "agent" not in node["roles"] or node["host"] == host]
    is_alone = all(ALONE in node["labels"] and node["host"] == host for node in nodes)
    return {} if (is_alone if nodes else not is_shared) else {"run_on": f"host={host}"}


def local_zone() -> str:
    """Return the name of this machine's time zone; UTC if it is unknown."""
    zone = os.environ.get("TZ", "").removeprefix(":")
    if not zone:
        try:
            zone = Path("/etc/timezone").read_text(encoding="utf-8").strip()
        except OSError:
            target = os.path.realpath("/etc/localtime")
            zone = target.partition("/zoneinfo/")[2]
    try:
        return ZoneInfo(zone).key if zone else "UTC"
    except (KeyError, OSError, ValueError):
        return "UTC"
