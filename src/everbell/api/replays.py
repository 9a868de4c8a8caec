"""Answers a repeated change of state with its first response, if it has an Idempotency-Key.

Done again, such a request would overwrite or delete what another client has stored meanwhile.
Only a success is stored, so a request that has failed is tried again. Routes that create records
handle the key themselves, because they must plan their ids first.
"""

import asyncio
import dataclasses
import functools
import hashlib
from contextlib import suppress

import msgspec
from starlette.responses import Response

from everbell.api.call import REPLAYED, Call, Endpoint, Handler
from everbell.domain.errors import LimitError, StoreError
from everbell.usecases import idempotency

_HEADER = "idempotency-key"
_POSTS_THAT_SET_STATE = frozenset(
    (
        "failed_dismiss",
        "failed_scan",
        "jobs_apply",
        "jobs_disable",
        "jobs_enable",
        "jobs_mark_done",
        "jobs_resolve",
        "nodes_drain",
        "nodes_resume",
        "runs_cancel",
        "runs_mark_done",
        "secrets_rotate",
    )
)


class _Stored(msgspec.Struct, frozen=True, kw_only=True):
    digest: str
    """Of the request. It is encrypted with the rest, because it would help to guess a secret."""
    status: int
    headers: dict[str, str]
    body: str


def with_replays(endpoint: Endpoint) -> Endpoint:
    """Return an endpoint that honours the key if it sets a state, and any other as it is."""
    sets_state = (
        endpoint.method in {"PUT", "PATCH", "DELETE"} or endpoint.name in _POSTS_THAT_SET_STATE
    )
    if not sets_state:
        return endpoint

    @functools.wraps(endpoint.handler)
    async def handle(call: Call) -> Response:
        request = call.keyed_request(endpoint.route)
        if request.key is None:
            return await endpoint.handler(call)
        plan = idempotency.plan_of_change(call.services, call.actor, request)
        # After a client's timeout, the first request may still be running.
        locks = call.request.app.state.keyed_changes
        async with locks.setdefault((plan.scope, plan.key), asyncio.Lock()):
            return await _once(call, endpoint.handler, plan)

    headers = (*endpoint.headers, _HEADER)
    return dataclasses.replace(endpoint, handler=handle, headers=headers)


async def _once(call: Call, handler: Handler, plan: idempotency.Plan) -> Response:
    digest = await call.services.offload.run(_digest, call, await call.raw())
    if earlier := await idempotency.answered(call.services, plan):
        stored = msgspec.json.decode(earlier, type=_Stored)
        # A program may use one key for all changes of an event. Only the first one is replayed.
        if stored.digest != digest:
            return await handler(call)
        return Response(stored.body, stored.status, stored.headers | REPLAYED)

    response = await handler(call)
    stored = _Stored(
        digest=digest,
        status=response.status_code,
        headers=dict(response.headers),
        body=bytes(response.body).decode(),
    )
    with suppress(StoreError, LimitError):  # the change is stored, so its response must arrive
        await idempotency.record(call.services, plan, msgspec.json.encode(stored))
    return response


def _digest(call: Call, body: bytes) -> str:
    request = call.request
    target = (request.path_params, request.scope["query_string"], request.headers.get("if-match"))
    return hashlib.sha256(msgspec.json.encode(target) + body).hexdigest()
