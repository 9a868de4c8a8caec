"""The addresses that jobs on other machines report to. The token in them is the only credential.

``docs/reference/actions.md`` describes them. They aren't part of the API's description, because
they belong to single jobs and are called with curl.
"""

from __future__ import annotations

from starlette.responses import PlainTextResponse, Response

from everbell.api.auth import address_of
from everbell.api.bodies import read_end
from everbell.api.call import Call, Endpoint, Param
from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job
from everbell.domain.pings import MAX_TEXT, Kind
from everbell.services import pings

EVENTS: dict[str, Kind] = {"": "success", "start": "start", "fail": "fail", "log": "log"}
MAX_CODE = 255


async def _ping(call: Call) -> Response:
    """Store what a job reports: its start, output, success or failure."""
    job = await _find_job(call)
    call.request.app.state.limits.take_ping(job.id, call.services.clock.monotonic())
    event = str(call.request.path_params.get("event", ""))
    code = int(event) if event.isascii() and event.isdigit() and len(event) <= 3 else None
    if code is not None and code <= MAX_CODE:
        kind: Kind = "fail" if code else "success"
    elif event in EVENTS:
        kind, code = EVENTS[event], None
    else:
        hint = "end the address with /start, /log, /fail or an exit code, or with the token"
        raise NotFoundError(f"unknown event {event[:40]!r}", hint=hint)
    text = await read_end(call.request, MAX_TEXT, call.services.settings.api.body_timeout)
    rid = (call.query("rid") or "")[:100]
    key = await pings.receive(call.services, job, kind, code=code, text=text, rid=rid)
    headers = {"cache-control": "no-store", "location": f"/api/v1/runs/{key.id}"}
    return PlainTextResponse("OK", headers=headers)


async def _find_job(call: Call) -> Job:
    """Return the job of the token. Wrong tokens are limited like failed logins."""
    refusals = call.request.app.state.refusals
    address, now_s = address_of(call.request), call.services.clock.monotonic()
    async with refusals.turn(address, now_s):
        try:
            return await pings.find_job(call.services, call.key)
        except NotFoundError:
            refusals.failed(address, now_s)
            raise


_QUERY = (
    Param("rid", "Any text that names the run; it connects a start with its end."),
    Param("create", "Ignored; accepted for compatibility."),
)
PINGS = tuple(
    Endpoint(f"{method} /ping/{{id}}{event}", "ping", None, query=_QUERY)(_ping)
    for event in ("", "/{event}")
    for method in ("GET", "POST")
)
