"""Executors and jobs of Scheduler0's clients.

Scheduler0 has executors, which say where jobs go. Here, an executor is a disabled job without a
schedule. Jobs that use it have a copy of its action, and its id in a tag. A job without an
executor is disabled until it gets one, and a tag keeps the status that its client has set.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import re
from collections.abc import Sequence
from typing import Any

import msgspec

from everbell.compat.scheduler0.requests import (
    LIST,
    PEOPLE,
    ClientRequest,
    Record,
    page_of,
    route,
    shown,
)
from everbell.domain.errors import (
    ConflictError,
    FieldProblem,
    LimitError,
    NotFoundError,
    ScheduleError,
    ValidationError,
)
from everbell.domain.job import US
from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.intervals import EverySchedule
from everbell.domain.times import iso, parse_time

EXECUTOR = "scheduler0-executor"
"""The tag of executors. Jobs that use executor 7 have the tag ``scheduler0-executor=7``."""
_WAITS = {f"scheduler0-without-executor={status}": status for status in ("active", "inactive")}
"""The tags of jobs without an executor, and the status that each stands for."""
MAX_PASSES = 3
"""How many times the jobs of a changed executor are compared with it."""
MAX_TASK = 100_000
"""Maximum jobs in the id of a request."""
_NO_TIME = "0001-01-01T00:00:00Z"
_SHOWN_ONLY = ("id", "accountId", "dateCreated", "dateModified", "lastExecutionDate", "executionId")
MAX_HEADERS_TEXT = 131_072
"""More than web servers accept as the headers of a request."""
_USES = re.compile(rf"{EXECUTOR}=([0-9]{{1,18}})")
_TASK = re.compile(r"[0-9]{1,18}(-[0-9]{1,18})?(,[0-9]{1,18}(-[0-9]{1,18})?)*")


def _executor(request: ClientRequest, it: Record) -> Record:
    action = it["action"]
    return shown(request, it) | {
        "name": it["name"],
        "type": "webhook_url",
        "webhookUrl": action.get("url"),
        "webhookMethod": action.get("method"),
    }


async def _get_executor(request: ClientRequest, key: object) -> Record:
    """Return the job that is an executor. Raises NotFoundError."""
    with contextlib.suppress(NotFoundError):
        found: Record = (await request.own("GET /jobs/{id}", key))["data"]
        if EXECUTOR in found["tags"]:
            return found
    raise NotFoundError(f"no executor {str(key)[:80]!r}", hint="GET /executors lists them")


def _executor_fields(request: ClientRequest, old: Record) -> Record:
    """Return the fields of the job that is the executor. ``old``: its action before."""
    kind = request.field("type")
    if kind not in (None, "webhook_url"):
        hint = "use webhook_url; Everbell's own jobs can also run commands and write to queues"
        raise ValidationError.of(FieldProblem("/type", f"{kind!r:.40} is not supported", hint=hint))
    method = request.field("webhookMethod") or old.get("method", "POST")
    given = request.field("webhookHeaders")
    headers = old.get("headers", {}) if given is None else _headers(given)
    fields: Record = {
        "name": request.field("name"),
        "action": webhook(request.field("webhookUrl") or old.get("url"), method, headers),
        "timeout": request.field("webhookTimeout") or None,
    }
    if retries := request.field("webhookRetries"):
        fields["retry"] = {"max": retries}
    return {name: value for name, value in fields.items() if value is not None}


def webhook(url: Any, method: Any = "POST", headers: Record | None = None) -> Record:
    """Return an action that calls a webhook as Scheduler0 does: with a list of jobs."""
    fields = {"url": url, "method": method, "headers": headers or {}, "format": "scheduler0"}
    return {"kind": "http", "batch": method in ("POST", "PUT"), **fields}


def _headers(given: Any) -> Record:
    """Return headers from a JSON object, or from a text with such an object or with lines.

    Raises ValidationError. The content type is left out, because it is always JSON.
    """
    if isinstance(given, str):
        given = _headers_in_text(given)
    if not isinstance(given, dict):
        hint = 'such as {"x-team": "shop"}'
        raise ValidationError.of(FieldProblem("/webhookHeaders", "must be an object", hint=hint))
    return {name: value for name, value in given.items() if name.lower() != "content-type"}


def _headers_in_text(text: str) -> Record | None:
    """Return the headers in a JSON object or in lines; None = the text is neither."""
    if len(text) > MAX_HEADERS_TEXT:
        hint = f"at most {MAX_HEADERS_TEXT} characters"
        raise ValidationError.of(FieldProblem("/webhookHeaders", "is too long", hint=hint))
    if text.lstrip().startswith(("{", "[")):
        try:
            return msgspec.json.decode(text, type=dict[str, str | None])
        except msgspec.DecodeError:
            return None
    if text.strip() and ":" not in text:
        return None
    lines = [line.partition(":") for line in text.splitlines() if line.strip()]
    return {name.strip(): value.strip() for name, _, value in lines}


def _replacing(old: Record, new: Record) -> Record:
    """Return a patch that replaces an action, with all of its headers."""
    return new | {"headers": dict.fromkeys(old.get("headers", ())) | new["headers"]}


@route("POST /executors", "write", status=201)
async def create_executor(request: ClientRequest) -> Record:
    """Create an executor."""
    body = _executor_fields(request, {}) | {"enabled": False, "tags": [EXECUTOR]}
    made = _executor(request, (await request.own("POST /jobs", body=body))["data"])
    secret = request.field("webhookSecret")
    return made | ({"webhookSecret": secret} if secret else {})


@route("GET /executors", "read", LIST)
async def list_executors(request: ClientRequest) -> Record:
    """List executors."""
    return await page_of(request, "executors", "GET /jobs", _executor, tag=EXECUTOR)


@route("GET /executors/{id}", "read")
async def get_executor(request: ClientRequest) -> Record:
    """Show an executor."""
    return _executor(request, await _get_executor(request, request.key))


@route("PUT /executors/{id}", "write")
async def change_executor(request: ClientRequest) -> Record:
    """Change an executor, and then the jobs that use it."""
    executor = await _get_executor(request, request.key)
    fields = _executor_fields(request, executor["action"])
    fields["action"] = _replacing(executor["action"], fields["action"])
    changed = (await request.own("PATCH /jobs/{id}", executor["id"], body=fields))["data"]
    for _ in range(MAX_PASSES):
        if not await _update_jobs(request, changed):
            break
    return _executor(request, changed)


async def _update_jobs(request: ClientRequest, executor: Record) -> int:
    """Change the jobs that differ from their executor; return how many.

    It misses jobs if others are created or deleted meanwhile, so it is repeated.
    """
    count = 0
    offset = 0
    tag = f"{EXECUTOR}={executor['id']}"
    while users := (await request.own("GET /jobs", tag=tag, offset=offset))["data"]:
        offset += len(users)
        for job in users:
            if any(job[name] != executor[name] for name in ("action", "timeout")):
                count += 1
                with contextlib.suppress(NotFoundError):
                    await request.own("PATCH /jobs/{id}", job["id"], body=_using(executor, job))
    return count


@route("DELETE /executors/{id}", "write", status=204)
async def delete_executor(request: ClientRequest) -> None:
    """Delete an executor that no job uses."""
    executor = await _get_executor(request, request.key)
    users = await request.own("GET /jobs", tag=f"{EXECUTOR}={executor['id']}", limit=1)
    if count := users["page"]["total"]:
        message = f"executor {executor['id']} is used by {count} job{'s' if count > 1 else ''}"
        raise ConflictError(message, hint="delete them first, or give them another executor")
    await request.own("DELETE /jobs/{id}", executor["id"])


# --- jobs ----------------------------------------------------------------------------------------


def _job(request: ClientRequest, it: Record) -> Record:
    schedule = it["schedule"] or ""
    data = it["data"]
    once = schedule.startswith("@at ")
    executors = [found[1] for tag in it["tags"] if (found := _USES.fullmatch(tag))]
    return shown(request, it) | {
        "projectId": it["project_id"],
        "executorId": int(executors[0]) if executors else None,
        "spec": "" if once else schedule,
        "startDate": schedule.removeprefix("@at ") if once else it["start_at"],
        "endDate": it["end_at"],
        "timezone": it["timezone"],
        "data": data if data is None or isinstance(data, str) else _json(data),
        "retryMax": it["retry"]["max"] if it["retry"] else 0,
        "status": _kept_status(it) or ("active" if it["enabled"] else "inactive"),
        "lastExecutionDate": it["last_run"],
    }


def _kept_status(job: Record) -> str:
    """Return the status of a job that has no executor yet; "" for all other jobs."""
    kept = [_WAITS[tag] for tag in job["tags"] if tag in _WAITS]
    return kept[0] if kept and job["action"]["kind"] == "external" else ""


def _waiting(fields: Record, tags: Sequence[str] = ()) -> Record:
    """Return the fields of a job without an executor: disabled, with its status in a tag."""
    status = fields.get("status", "active")
    own = [tag for tag, meant in _WAITS.items() if meant == status]
    if not own:
        return fields  # Everbell's own API reports the problem
    return fields | {"status": "inactive", "tags": [*(it for it in tags if it not in _WAITS), *own]}


def _json(value: Any) -> str:
    return msgspec.json.encode(value).decode()


async def _get_job(request: ClientRequest) -> Record:
    """Return a job that is not an executor. Raises NotFoundError."""
    found: Record = (await request.own("GET /jobs/{id}", request.key))["data"]
    if EXECUTOR in found["tags"]:
        raise NotFoundError(f"no job {request.key[:80]!r}", hint="it is an executor")
    return found


def _fields(given: Record) -> Record:
    """Return the fields of a job that Everbell's own API reads, without those that are not set."""
    left_out = {"executorId", "callbackUrl", "executionType", *PEOPLE, *_SHOWN_ONLY}
    return {
        name: value
        for name, value in given.items()
        if name not in left_out and value is not None and (name == "data" or value != "")
        if value != _NO_TIME
    }


def _timed(spec: Any, start: Any, now_us: int) -> Record:
    """Return the schedule of a job that starts at a time.

    Without ``spec``, it runs only then, or at once if that time has passed. An interval counts from
    then, so that the first run is at this time.
    """
    fields = {name: value for name, value in (("spec", spec), ("startDate", start)) if value}
    if not isinstance(start, str):
        return fields
    try:
        start_us = parse_time(start, None)
        schedule = parse_schedule(spec) if isinstance(spec, str) and spec else None
    except (ValueError, ScheduleError):
        return fields  # Everbell's own API reports the problem
    if not spec:
        return {"spec": f"@at {iso(max(start_us, now_us + US))}"}
    if isinstance(schedule, EverySchedule):
        fields["anchor_at"] = iso(start_us - schedule.interval_us)
    return fields


def _using(executor: Record, old: Record | None = None) -> Record:
    """Return the fields of a job that uses an executor. ``old``: the job before."""
    before = old["tags"] if old else []
    tags = [tag for tag in before if not _USES.fullmatch(tag) and tag not in _WAITS]
    action = executor["action"]
    return {
        "action": _replacing(old["action"], action) if old else action,
        "tags": [*tags, f"{EXECUTOR}={executor['id']}"],
        "timeout": executor["timeout"],
    }


@route("POST /jobs", "write", status=202)
async def create_jobs(request: ClientRequest) -> str:
    """Create jobs, all or none. Return the id of the request, which names them."""
    given = request.body if isinstance(request.body, list) else [request.body]
    if len(given) > request.max_batch:
        hint = f"at most {request.max_batch} (setting api.max_batch)"
        raise LimitError(f"{len(given)} jobs in one request", hint=hint)
    ids = {str(one.get("executorId") or "") for one in given if isinstance(one, dict)} - {""}
    if len(ids) > 100:
        raise LimitError(f"{len(ids)} executors in one request", hint="at most 100")
    executors = {key: await _get_executor(request, key) for key in ids}
    bodies = await request.compute(_new_jobs, request, given, executors)
    if not bodies:
        raise ValidationError.of(FieldProblem("", "is an empty list", hint="send at least one job"))
    made = (await request.own("POST /jobs", body=bodies))["data"]
    return _task_id([job["id"] for job in made])


def _new_jobs(request: ClientRequest, jobs: Sequence[Any], executors: Record) -> list[Any]:
    return [_new_job(request, place, job, executors) for place, job in enumerate(jobs)]


def _new_job(request: ClientRequest, place: int, given: Any, executors: Record) -> Any:
    """Return the body for a new job. Its name is that of the executor, and a random part."""
    if not isinstance(given, dict):
        return given  # Everbell's own API reports the problem
    executor = executors.get(str(given.get("executorId") or ""))
    fields = _fields(given)
    if executor is not None:
        name = executor["name"]
        used = _using(executor)
        if "retryMax" not in fields:
            used["retry"] = executor["retry"]
    elif given.get("callbackUrl"):
        name = "webhook"
        used = {"action": webhook(given["callbackUrl"])}
    else:
        # This kind of action calls nothing, even if someone enables the job.
        name = "job"
        used = {"action": {"kind": "external"}}
        fields = _waiting(fields)
    if not fields.get("spec") and not fields.get("startDate"):
        hint = "give `spec`, `startDate` or both"
        raise ValidationError.of(FieldProblem(f"/{place}/spec", "is missing", hint=hint))
    timed = _timed(fields.pop("spec", ""), fields.pop("startDate", ""), request.now_us)
    part = hashlib.sha256(f"{request.unique} {place}".encode()).hexdigest()[:12]
    return {"name": f"{name[:100]} {part}", **used, **timed, **fields}


def _task_id(ids: Sequence[int]) -> str:
    """Return the id of a request that created jobs: their ids, such as ``7`` or ``7-9,12``."""
    rows = itertools.groupby(enumerate(ids), lambda one: one[1] - one[0])
    ranges = [[job_id for _, job_id in row] for _, row in rows]
    return ",".join(f"{row[0]}-{row[-1]}" if len(row) > 1 else str(row[0]) for row in ranges)


@route("GET /async-tasks/{id}", "read")
async def get_task(request: ClientRequest) -> Record:
    """Show the jobs that a request created."""
    missing = NotFoundError(f"no request {request.key[:80]!r}", hint="POST /jobs returns its id")
    if not _TASK.fullmatch(request.key):
        raise missing
    pairs = [part.partition("-") for part in request.key.split(",")]
    ranges = [range(int(first), int(last or first) + 1) for first, _, last in pairs]
    if sum(map(len, ranges)) not in range(1, MAX_TASK):
        raise missing
    ids = list(itertools.chain(*ranges))
    first = (await request.own("GET /jobs/{id}", ids[0]))["data"]
    return {
        "id": ids[0],
        "requestId": request.key,
        "input": "",
        "output": _json(ids),
        "service": "create_job",
        "state": 2,
        "dateCreated": first["created_at"],
    }


@route("GET /jobs", "read", (*LIST, "projectId"))
async def list_jobs(request: ClientRequest) -> Record:
    """List jobs."""
    project = request.query.get("projectId") or None
    return await page_of(request, "jobs", "GET /jobs", _job, tag=f"!{EXECUTOR}", project=project)


@route("GET /jobs/{id}", "read")
async def get_job(request: ClientRequest) -> Record:
    """Show a job."""
    return _job(request, await _get_job(request))


@route("PUT /jobs/{id}", "write")
async def change_job(request: ClientRequest) -> Record:
    """Change the fields of a job that are given."""
    executor_id = request.field("executorId")
    job = await _get_job(request)
    patch = await request.compute(_fields, request.body)
    if "spec" in patch or "startDate" in patch:
        known = _job(request, job) | patch
        patch |= _timed(known["spec"], known["startDate"], request.now_us)
    if status := _kept_status(job):
        patch = {"status": status} | patch
        # External jobs have another default for overlap.
        patch = {"overlap": "skip"} | patch if executor_id else _waiting(patch, job["tags"])
    if executor_id:
        patch = _using(await _get_executor(request, executor_id), job) | patch
    changed = await request.own("PATCH /jobs/{id}", job["id"], body=patch)
    return _job(request, changed["data"])


@route("DELETE /jobs/{id}", "write", status=204)
async def delete_job(request: ClientRequest) -> None:
    """Delete a job."""
    await request.own("DELETE /jobs/{id}", (await _get_job(request))["id"])
