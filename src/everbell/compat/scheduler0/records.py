"""Projects, executions, credentials and the health check of Scheduler0's clients."""

import hashlib
import itertools
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from everbell.compat.scheduler0.requests import (
    LIST,
    ClientRequest,
    Record,
    page_of,
    route,
    shown,
)
from everbell.domain.errors import ConflictError, FieldProblem, MadeKeysRemain, ValidationError
from everbell.domain.run import Run
from everbell.domain.runs.states import FAILED, UNFINISHED, State
from everbell.domain.times import MINUTE_US, iso, parse_time
from everbell.ports.store import RunFilter

MAX_RUNS = 10_000
"""Maximum runs that a list of executions, and its total, can contain."""
_STATES: dict[str, tuple[State, ...]] = {
    "scheduled": UNFINISHED,
    "success": ("succeeded",),
    "failed": (*FAILED, "cancelled"),
}
"""What Scheduler0 calls the states of runs. Skipped and missed runs are not executions."""


def _project(request: ClientRequest, project: Record) -> Record:
    return shown(request, project) | {
        "name": project["name"],
        "description": project["description"],
    }


def _project_fields(request: ClientRequest) -> Record:
    fields = {name: request.field(name) for name in ("name", "description")}
    return {name: value for name, value in fields.items() if value is not None}


@route("POST /projects", "write", status=201)
async def create_project(request: ClientRequest) -> Record:
    """Create a project."""
    response = await request.own("POST /projects", body=_project_fields(request))
    return _project(request, response["data"])


@route("GET /projects", "read", LIST)
async def list_projects(request: ClientRequest) -> Record:
    """List projects."""
    return await page_of(request, "projects", "GET /projects", _project)


@route("GET /projects/{id}", "read")
async def get_project(request: ClientRequest) -> Record:
    """Show a project."""
    response = await request.own("GET /projects/{id}", request.key)
    return _project(request, response["data"])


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


def _execution(request: ClientRequest, run: Run) -> Record:
    slot = iso(run.key.slot_us)
    numbered_states = enumerate(_STATES.values())
    state_number = next(number for number, states in numbered_states if run.state in states)
    return {
        # Some clients need a number.
        "id": int(hashlib.sha256(run.id.encode()).hexdigest()[:12], 16),
        "accountId": request.account,
        "uniqueId": run.id,
        "state": state_number,
        "nodeId": 0,
        "jobId": run.key.job_id,
        "lastExecutionDatetime": slot,
        "nextExecutionDatetime": iso(run.due_us or run.key.slot_us),
        "jobQueueVersion": 1,
        "executionVersion": run.attempt,
        "dateCreated": slot,
        "dateModified": iso(run.finished_us or run.started_us or run.key.slot_us),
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
    (
        "limit",
        "offset",
        "orderBy",
        "orderDirection",
        "startDate",
        "endDate",
        "projectId",
        "jobId",
        "state",
    ),
)
async def list_executions(request: ClientRequest) -> Record:
    """List runs, latest first unless the client wants the earliest."""
    query = request.query
    state = request.choice("state", *_STATES, "completed")
    if state == "completed":
        state = "success"
    times = ("dateCreated", "lastExecutionDateTime", "nextExecutionDateTime")
    request.choice("orderBy", *times)
    ascending = request.choice("orderDirection", "ASC", "DESC") == "ASC"
    where: Record = {
        "states": _STATES.get(state),
        "from_us": _time("startDate", query.get("startDate", "")),
        "to_us": _time("endDate", query.get("endDate", "")),
    }
    project_key = query.get("projectId", "0")
    if project_key not in ("", "0"):
        response = await request.own("GET /projects/{id}", project_key)
        where["project_ids"] = (response["data"]["id"],)
    job_key = query.get("jobId", "0")
    if job_key not in ("", "0"):
        response = await request.own("GET /jobs/{id}", job_key)
        where["job_id"] = response["data"]["id"]
    runs = await _runs(request, **where)
    if ascending:
        runs = runs[::-1]
    part = runs[request.page.offset :][: request.page.limit]
    return {"total": len(runs), "executions": [_execution(request, run) for run in part]}


def _counts(runs: Sequence[Run]) -> dict[str, int]:
    counts = Counter(run.state for run in runs)
    return {name: sum(counts[state] for state in states) for name, states in _STATES.items()}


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
    start_us -= start_us % MINUTE_US
    end_us = start_us + 60 * MINUTE_US
    minutes: dict[int, list[Run]] = {
        minute_us: [] for minute_us in range(start_us, end_us, MINUTE_US)
    }
    for run in await _runs(request, from_us=start_us, to_us=end_us - 1):
        minute_us = run.key.slot_us - run.key.slot_us % MINUTE_US
        minutes[minute_us].append(run)
    points = [
        {"date": iso(minute_us)[:10], "time": iso(minute_us)[11:19], **_counts(runs)}
        for minute_us, runs in minutes.items()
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


def _credential(request: ClientRequest, credential: Record) -> Record:
    fields = shown(request, credential) | {
        "archived": credential["archived"],
        "apiKey": credential["api_key"],
        "scopes": ["execute" if scope == "run" else scope for scope in credential["scopes"]],
        "expiresAt": credential["expires_at"],
    }
    if secret := credential.get("api_secret"):
        # The Python client reads the second one, older programs the first.
        fields |= {"apiSecret": secret, "plaintextSecret": secret}
    return fields


@route("POST /credentials", "admin", status=201)
async def create_credential(request: ClientRequest) -> Record:
    """Create a credential. Only this response contains its secret."""
    scopes = request.field("scopes")
    body = {"scopes": ["read", "run", "write"] if scopes is None else scopes}
    if lasts_s := request.field("expiresInSeconds"):
        body["expires_in"] = lasts_s
    response = await request.own("POST /credentials", body=body)
    return _credential(request, response["data"])


@route("GET /credentials", "admin", LIST)
async def list_credentials(request: ClientRequest) -> Record:
    """List credentials."""
    return await page_of(request, "credentials", "GET /credentials", _credential)


@route("GET /credentials/{id}", "admin")
async def get_credential(request: ClientRequest) -> Record:
    """Show a credential."""
    response = await request.own("GET /credentials/{id}", request.key)
    return _credential(request, response["data"])


@route("PUT /credentials/{id}", "admin")
async def change_credential(request: ClientRequest) -> Record:
    """Revoke a credential if ``archived`` is true; nothing else can change."""
    if request.field("archived"):
        await _revoke(request)
    credential: Record = await get_credential.handler(request)
    if credential["archived"] and request.field("archived") is False:
        raise ConflictError("an archived credential stays archived", hint="create a new one")
    return credential


async def _revoke(request: ClientRequest) -> None:
    # These clients can't make a choice, so the keys that this one created stay as they are.
    with suppress(MadeKeysRemain):
        await request.own("DELETE /credentials/{id}", request.key)


archive_credential = route("POST /credentials/{id}/archive", "admin", status=204)(_revoke)
delete_credential = route("DELETE /credentials/{id}", "admin", status=204)(_revoke)


@route("GET /healthcheck", None)
async def get_health(request: ClientRequest) -> Record:
    """Show that the node answers. Every node accepts changes, like the leader of Scheduler0."""
    name, address = request.server
    state = {"state": "Leader", "term": "1"}
    return {"leaderId": name, "leaderAddress": address, "raftStats": state}
