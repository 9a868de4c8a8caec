"""Projects, executions, credentials and the health check of Scheduler0's clients."""

from __future__ import annotations

import hashlib
import itertools
from collections import Counter
from collections.abc import Sequence
from typing import Any

from everbell.compat.scheduler0.requests import (
    LIST,
    ClientRequest,
    Record,
    page_of,
    route,
    shown,
)
from everbell.domain.errors import ConflictError, FieldProblem, ValidationError
from everbell.domain.job import US
from everbell.domain.run import UNFINISHED, Run, State
from everbell.domain.times import iso, parse_time
from everbell.ports.store import RunFilter

MAX_RUNS = 10_000
"""Maximum runs that a list of executions, and its total, can contain."""
_MINUTE_US = 60 * US
_STATES: dict[str, tuple[State, ...]] = {
    "scheduled": UNFINISHED,
    "success": ("succeeded",),
    "failed": ("failed", "timed_out", "cancelled", "lost"),
}
"""What Scheduler0 calls the states of runs. Skipped and missed runs are not executions."""


def _project(request: ClientRequest, it: Record) -> Record:
    return shown(request, it) | {"name": it["name"], "description": it["description"]}


def _project_fields(request: ClientRequest) -> Record:
    fields = {name: request.field(name) for name in ("name", "description")}
    return {name: value for name, value in fields.items() if value is not None}


@route("POST /projects", "write", status=201)
async def create_project(request: ClientRequest) -> Record:
    """Create a project."""
    made = await request.own("POST /projects", body=_project_fields(request))
    return _project(request, made["data"])


@route("GET /projects", "read", LIST)
async def list_projects(request: ClientRequest) -> Record:
    """List projects."""
    return await page_of(request, "projects", "GET /projects", _project)


@route("GET /projects/{id}", "read")
async def get_project(request: ClientRequest) -> Record:
    """Show a project."""
    return _project(request, (await request.own("GET /projects/{id}", request.key))["data"])


@route("PUT /projects/{id}", "write")
async def change_project(request: ClientRequest) -> Record:
    """Change a project."""
    fields = _project_fields(request)
    changed = await request.own("PATCH /projects/{id}", request.key, body=fields)
    return _project(request, changed["data"])


@route("DELETE /projects/{id}", "write", status=204)
async def delete_project(request: ClientRequest) -> None:
    """Delete an empty project."""
    await request.own("DELETE /projects/{id}", request.key)


# --- executions ----------------------------------------------------------------------------------


def _execution(request: ClientRequest, it: Run) -> Record:
    slot = iso(it.key.slot_us)
    return {
        # Some clients need a number.
        "id": int(hashlib.sha256(it.id.encode()).hexdigest()[:12], 16),
        "accountId": request.account,
        "uniqueId": it.id,
        "state": next(at for at, states in enumerate(_STATES.values()) if it.state in states),
        "nodeId": 0,
        "jobId": it.key.job_id,
        "lastExecutionDatetime": slot,
        "nextExecutionDatetime": iso(it.due_us or it.key.slot_us),
        "jobQueueVersion": 1,
        "executionVersion": it.attempt,
        "dateCreated": slot,
        "dateModified": iso(it.finished_us or it.started_us or it.key.slot_us),
    }


async def _runs(request: ClientRequest, **where: Any) -> list[Run]:
    states = where.pop("states", None) or tuple(itertools.chain(*_STATES.values()))
    return await request.list_runs(RunFilter(states=states, future=None, **where), MAX_RUNS)


def _time(name: str, text: str) -> int | None:
    try:
        return parse_time(text, None) if text else None
    except ValueError as error:
        raise ValidationError.of(FieldProblem(name, str(error))) from None


@route(
    "GET /executions",
    "read",
    (*LIST[:3], "orderDirection", "startDate", "endDate", "projectId", "jobId", "state"),
)
async def list_executions(request: ClientRequest) -> Record:
    """List runs, latest first unless the client wants the earliest."""
    query = request.query
    state = request.choice("state", *_STATES, "completed").replace("completed", "success")
    times = ("dateCreated", "lastExecutionDateTime", "nextExecutionDateTime")
    request.choice("orderBy", *times)
    ascending = request.choice("orderDirection", "ASC", "DESC") == "ASC"
    where: Record = {
        "states": _STATES.get(state),
        "from_us": _time("startDate", query.get("startDate", "")),
        "to_us": _time("endDate", query.get("endDate", "")),
    }
    if (project := query.get("projectId", "0")) not in ("", "0"):
        found = await request.own("GET /projects/{id}", project)
        where["project_ids"] = (found["data"]["id"],)
    if (job := query.get("jobId", "0")) not in ("", "0"):
        where["job_id"] = (await request.own("GET /jobs/{id}", job))["data"]["id"]
    runs = await _runs(request, **where)
    part = (runs[::-1] if ascending else runs)[request.page.offset :][: request.page.limit]
    return {"total": len(runs), "executions": [_execution(request, run) for run in part]}


def _counts(runs: Sequence[Run]) -> dict[str, int]:
    found = Counter(run.state for run in runs)
    return {name: sum(found[state] for state in states) for name, states in _STATES.items()}


@route("GET /executions/totals", "read")
async def get_totals(request: ClientRequest) -> Record:
    """Count runs by state."""
    return {"accountId": request.account, **_counts(await _runs(request))}


@route("GET /executions/analytics", "read", ("startDate", "startTime"))
async def get_analytics(request: ClientRequest) -> Record:
    """Count runs by state for each minute of an hour."""
    date = request.query.get("startDate", "")
    clock = request.query.get("startTime") or "00:00"
    start_us = _time("startDate", f"{date}T{clock}Z") or 0
    start_us -= start_us % _MINUTE_US
    end_us = start_us + 60 * _MINUTE_US
    minutes: dict[int, list[Run]] = {at: [] for at in range(start_us, end_us, _MINUTE_US)}
    for run in await _runs(request, from_us=start_us, to_us=end_us - 1):
        minutes[run.key.slot_us - run.key.slot_us % _MINUTE_US].append(run)
    points = [
        {"date": iso(at)[:10], "time": iso(at)[11:19], **_counts(runs)}
        for at, runs in minutes.items()
    ]
    return {
        "accountId": request.account,
        "timezone": "UTC",
        "startDate": iso(start_us)[:10],
        "startTime": iso(start_us)[11:19],
        "endDate": iso(end_us)[:10],
        "endTime": iso(end_us)[11:19],
        "points": points,
    }


# --- credentials and health ----------------------------------------------------------------------


def _credential(request: ClientRequest, it: Record) -> Record:
    secret = it.get("api_secret")
    return shown(request, it) | {
        "archived": it["archived"],
        "apiKey": it["api_key"],
        "scopes": ["execute" if scope == "run" else scope for scope in it["scopes"]],
        "expiresAt": it["expires_at"],
        # The Python client reads the second one, older programs the first.
        **({"apiSecret": secret, "plaintextSecret": secret} if secret else {}),
    }


@route("POST /credentials", "admin", status=201)
async def create_credential(request: ClientRequest) -> Record:
    """Create a credential. Only this response contains its secret."""
    scopes = request.field("scopes")
    body = {"scopes": ["read", "run", "write"] if scopes is None else scopes}
    if lasts_s := request.field("expiresInSeconds"):
        body["expires_in"] = lasts_s
    made = await request.own("POST /credentials", body=body)
    return _credential(request, made["data"])


@route("GET /credentials", "admin", LIST)
async def list_credentials(request: ClientRequest) -> Record:
    """List credentials."""
    return await page_of(request, "credentials", "GET /credentials", _credential)


@route("GET /credentials/{id}", "admin")
async def get_credential(request: ClientRequest) -> Record:
    """Show a credential."""
    return await _get_credential(request)


async def _get_credential(request: ClientRequest) -> Record:
    found = await request.own("GET /credentials/{id}", request.key)
    return _credential(request, found["data"])


@route("PUT /credentials/{id}", "admin")
async def change_credential(request: ClientRequest) -> Record:
    """Revoke a credential if ``archived`` is true; nothing else can change."""
    if request.field("archived"):
        await request.own("DELETE /credentials/{id}", request.key)
    found = await _get_credential(request)
    if found["archived"] and request.field("archived") is False:
        raise ConflictError("an archived credential stays archived", hint="create a new one")
    return found


async def _revoke(request: ClientRequest) -> None:
    await request.own("DELETE /credentials/{id}", request.key)


archive_credential = route("POST /credentials/{id}/archive", "admin", status=204)(_revoke)
delete_credential = route("DELETE /credentials/{id}", "admin", status=204)(_revoke)


@route("GET /healthcheck", None)
async def get_health(request: ClientRequest) -> Record:
    """Show that the node answers. Every node accepts changes, like the leader of Scheduler0."""
    name, address = request.server
    state = {"state": "Leader", "term": "1"}
    return {"leaderId": name, "leaderAddress": address, "raftStats": state}
