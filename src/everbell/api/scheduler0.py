"""The API for Scheduler0's published clients, at the addresses of Everbell's own API.

Programs written for Scheduler0 can point its client at Everbell. Their requests are recognized by
the header ``X-Account-ID``. A handler in ``compat.scheduler0`` translates each into calls of
Everbell's own handlers, in this process. This module connects the two.

Here, ``route.scope`` and ``endpoint.scope`` are the permission that a route needs (None = no
login). A plain ``scope`` is the ASGI scope of a request.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any
from urllib.parse import urlencode

import msgspec
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Match
from starlette.types import Receive, Scope, Send

from everbell.api.call import Call, Endpoint, Param, answer, no_content
from everbell.api.table import ENDPOINTS as OWN
from everbell.compat.scheduler0 import jobs, records, requests
from everbell.domain.digits import whole_number
from everbell.domain.jobs.policies import MAX_RETRIES
from everbell.usecases import idempotency
from everbell.usecases.idempotency import KeyedRequest
from everbell.usecases.runs import runs

NOT_SUPPORTED = requests.NOT_SUPPORTED
_HEADER = "x-account-id"
_OWN_BY_ROUTE = {endpoint.route: endpoint for endpoint in OWN}


def is_client(scope: Scope) -> bool:
    """Return whether one of Scheduler0's clients sent this request."""
    return any(name == _HEADER.encode() for name, _ in scope["headers"])


class ClientRoutes(BaseRoute):
    """Routes that only requests of Scheduler0's clients can reach."""

    def __init__(self, routes: Sequence[BaseRoute]) -> None:
        self._routes = routes

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        """Return the first route that matches."""
        if scope["type"] == "http" and is_client(scope):
            for route in self._routes:
                match, child_scope = route.matches(scope)
                if match is Match.FULL:
                    return match, child_scope
        return Match.NONE, {}

    async def handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a request."""
        await scope["endpoint"](scope, receive, send)


def with_message(problem: Response) -> Response:
    """Return an error response with ``message`` added, the field that these clients show."""
    body = msgspec.json.decode(problem.body)
    hint = f" ({body['hint']})" if body["hint"] else ""
    body |= {"success": False, "message": body["detail"] + hint}
    headers = {name: value for name, value in problem.headers.items() if name != "content-length"}
    return Response(msgspec.json.encode(body), problem.status_code, headers)


async def _respond(route: requests.Route, call: Call) -> Response:
    """Answer a client's request with the handler of ``route``."""
    # A route without a login is open to anyone, so don't read a body for it.
    raw = await call.raw() if route.scope else b""
    body = await call.json() if raw.strip() else {}

    # A client can name the person that it acts for. Add that name for the audit log.
    if person := requests.person(body):
        name = f"{call.actor.name} ({person})"
        call.actor = msgspec.structs.replace(call.actor, name=name)

    account = call.request.headers[_HEADER]
    settings = call.services.settings
    is_post = call.request.method == "POST"
    # A handler may derive a job's start from the current time, and its name from a random text. We
    # take both from the idempotency plan, so a POST repeated with its key builds the same jobs.
    key = call.keyed_request(f"Scheduler0 {route.name}") if is_post else KeyedRequest("", None)
    plan = await idempotency.plan(call.services, call.actor, key, raw)

    client_request = requests.ClientRequest(
        own=partial(_call_own, call),
        list_runs=partial(runs.list_all, call.services, call.actor),
        compute=call.services.offload.run,
        max_batch=settings.api.max_batch,
        default_retries=min(settings.execution.retry_max, MAX_RETRIES),
        retry_delay_s=settings.execution.retry_delay,
        key=call.request.path_params.get("id", ""),
        query=call.request.query_params,
        page=call.page(),
        body=body,
        account=whole_number(account) or 0,
        now_us=plan.slot_us,
        unique=plan.uuids[0],
        server=(settings.node.name or settings.server.url, settings.server.url),  # name, address
    )
    data = await route.handler(client_request)
    return no_content() if route.status == 204 else answer(data, route.status)


async def _call_own(
    call: Call, route: str, key: object = "", *, body: Any = None, **query: object
) -> dict[str, Any]:
    """Return the response of Everbell's own API. Raises ForbiddenError, and errors of the route."""
    endpoint = _OWN_BY_ROUTE[route]
    if endpoint.scope is not None:
        call.actor.require(endpoint.scope)

    # Copy the client's request, with the id, query and body that our own handler expects.
    parameters = {name: value for name, value in query.items() if value is not None}
    scope = {
        **call.request.scope,
        "path_params": {"id": str(key)},
        "query_string": urlencode(parameters).encode(),
    }
    raw = b"" if body is None else msgspec.json.encode(body)
    response = await endpoint.handler(replace(call, request=Request(scope), _raw=raw))
    return msgspec.json.decode(response.body) if response.body else {}


def _endpoint(route: requests.Route) -> Endpoint:
    """Return the endpoint that serves a route of the clients."""
    query = tuple(Param(name, "") for name in route.query)
    # `large` limits how many such requests of one caller are processed at once. We set it for all
    # routes, because the limit of an own route doesn't apply when `_call_own` calls its handler.
    declaration = Endpoint(
        route.name, route.name, route.scope, query=query, status=route.status, large=True
    )
    return declaration(partial(_respond, route))


ENDPOINTS = tuple(
    _endpoint(member)
    for module in (records, jobs)
    for member in vars(module).values()
    if isinstance(member, requests.Route)
)
