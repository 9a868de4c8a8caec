"""Scheduler0's own database, and how its jobs become Everbell's."""

import re
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from everbell.compat.scheduler0.jobs import webhook

FILES = ("db.db", "*/db.db")
"""Where the database is in Scheduler0's directory."""
QUERIES = (
    "SELECT * FROM projects ORDER BY id",
    "SELECT * FROM jobs ORDER BY id",
    "SELECT * FROM credentials ORDER BY id",
)

_FIVE_FIELDS = re.compile(r"(TZ=\S+\s+)?([^\s@]\S*)(\s+\S+){4}")


def job_uuid(row: Mapping[str, Any]) -> str:
    """Return the uuid of an imported job: the same for each import."""
    text = f"scheduler0 job {row['id']} {row['date_created']}"
    return str(uuid.uuid5(uuid.NAMESPACE_URL, text))


def job_body(row: Mapping[str, Any], timezone: str) -> dict[str, Any]:
    """Return the job for a row of the table ``jobs``. ``timezone`` is for rows without one.

    In Scheduler0, schedules begin with seconds, and only the weekday may be missing.
    """
    spec = row["spec"].strip()
    return {
        "name": f"scheduler0-{row['id']}",
        "schedule": f"{spec} *" if _FIVE_FIELDS.fullmatch(spec) else spec,
        "timezone": row.get("timezone") or timezone,
        "data": row["data"],
        "action": webhook(row["callback_url"]),
    }


def job_bodies(
    rows: Sequence[Mapping[str, Any]],
    timezone: str,
    projects: Mapping[int, str],
    names: Mapping[str, str],
    note: Callable[[str], None],
) -> tuple[list[dict[str, Any]], dict[str, str]]:
    """Return the jobs and their uuids by name, and ``note`` each schedule that was rewritten.

    ``projects`` has project names by their old id; ``names`` has existing job names by uuid.
    """
    bodies = []
    uuids = {}
    for row in rows:
        body = job_body(row, timezone)
        key = job_uuid(row)
        # A job that was renamed since the last import keeps its name.
        body["name"] = names.get(key, body["name"])
        uuids[body["name"]] = key
        if project := projects.get(row["project_id"]):
            body["project"] = project
        bodies.append(body)
        if body["schedule"] != row["spec"].strip():
            why = f"Scheduler0 reads `{row['spec']}` with seconds first, so it is"
            note(f"`{body['name']}`: {why} `{body['schedule']}` here")
    return bodies, uuids


def api_keys(rows: Sequence[Mapping[str, Any]]) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield the old id and the new credential for each active row of the table ``credentials``."""
    for row in rows:
        if not row["archived"]:
            body = {"api_key": row["api_key"], "api_secret": row["api_secret"]}
            body |= {"name": f"scheduler0-{row['id']}", "scopes": ["read", "run", "write"]}
            yield row["id"], body
