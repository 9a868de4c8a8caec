"""keiji: where it keeps its tasks, and how they become jobs."""

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

DATABASE = ".keiji/db/keiji.db"
SETTINGS = "keiji/settings.conf"
"""Both are in the home directory."""

TIMEZONE = "Africa/Nairobi"
"""keiji's default."""

COMMANDS = ("stop", "disable", "delete")
"""What keiji's programs send over the bus, without a credential."""

TASKS = (
    "SELECT task_id, name, description, schedule, executable, is_error, is_disabled"
    " FROM task_models WHERE deleted_at IS NULL ORDER BY id"
)
_SETTING = re.compile(r"^[^\S\n]*(?:export\s+)?(\w+)\s*=\s*[\"']?(.*)", re.MULTILINE)
_CLOSING_QUOTE = re.compile(r"[\"']\Z")
_TIME = re.compile(r"(\d{1,2}):(\d\d) ?([AP]M)?", re.IGNORECASE)


def read_settings(text: str) -> dict[str, str]:
    """Return the settings in keiji's configuration file."""
    return {name: _CLOSING_QUOTE.sub("", value.rstrip()) for name, value in _SETTING.findall(text)}


def files_of_task(program: str, home: Path) -> tuple[Path, ...]:
    """Return the programs and logs that keiji wrote for a task; none for another program."""
    path = Path(program)
    if path.parent != home / ".keiji/exec/tasks" or path.suffix != ".bin":
        return ()
    logs = home / ".keiji/logs/tasks" / path.stem.lower().replace(" ", "-")
    return path, path.with_name(f"{path.stem}_run.bin"), *logs.glob("*.log*")


def database_url(argument: str | None, settings: Mapping[str, str], home: Path) -> str:
    """Return the path or URL of keiji's database: ``argument``, or the one in its settings."""
    source = argument or settings.get("DB_URL", "default")
    return str(home / DATABASE) if source == "default" else source


def job_bodies(
    tasks: Sequence[Mapping[str, Any]], timezone: str, names: Mapping[str, str]
) -> tuple[list[dict[str, Any]], dict[str, str]]:
    """Return the jobs for rows of ``TASKS``, and their uuids by name. Raises ValueError.

    ``names`` are those of existing jobs, by uuid: a job renamed after an import keeps its name.
    """
    bodies = []
    uuids = {}
    for task in tasks:
        name = names.get(task["task_id"], task["name"])
        uuids[name] = task["task_id"]
        try:
            bodies.append({**job_body(task, timezone), "name": name})
        except ValueError as error:
            raise ValueError(f"task `{task['name']}`: {error}") from None
    return bodies, uuids


def job_body(task: Mapping[str, Any], timezone: str) -> dict[str, Any]:
    """Return the job for a row of ``TASKS``. Raises ValueError for an unknown schedule.

    A task that has failed doesn't run in keiji until a person resolves it, so its job is disabled.
    """
    return {
        "name": task["name"],
        "description": task["description"] or "",
        "schedule": _schedule(task["schedule"]),
        "timezone": timezone,
        "enabled": not (task["is_disabled"] or task["is_error"]),
        "action": {"kind": "command", "argv": [task["executable"], "--run"]},
    }


def _schedule(text: str) -> str:
    """Convert ``units:minutes,interval:5`` or ``day:Monday,time:10:00PM``, in any order."""
    parts = (part.partition(":") for part in text.split(","))
    fields = {name: value for name, _, value in parts}
    units = fields.get("units")
    interval = fields.get("interval", "")
    if units in {"seconds", "minutes", "hours"} and interval.isdigit():
        return f"@every {interval}{units[0]}"
    time = _TIME.fullmatch(fields.get("time", ""))
    if time is None or "day" not in fields:
        raise ValueError(f"unknown schedule {text!r:.100}")
    hour = int(time[1])
    if time[3]:
        hour = hour % 12 + (12 if time[3].upper() == "PM" else 0)
    return f"{int(time[2])} {hour} * * {fields['day'][:3].lower()}"
