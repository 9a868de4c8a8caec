"""Makes a form act only once, however often it is sent, and to whichever node.

Each page has a random id, which its forms send. Together with the form's address and fields, it is
an idempotency key. A repetition changes nothing, and is led to the same page as the first request.
"""

import hashlib
from contextlib import suppress

import msgspec
from starlette.responses import Response

from everbell.domain.errors import ConflictError, LimitError, StoreError, UserError
from everbell.usecases import idempotency
from everbell.web.shared import cookies
from everbell.web.shared.visit import Handler, Visit

WAIT_S = 10.0
"""How long a repetition waits for the first request to end."""
POLL_S = 0.1
MAX_REFUSALS = 20
"""How often the same form is tried again after it has changed nothing."""


class _Outcome(msgspec.Struct, frozen=True):
    """How a request has ended. By default, it may have acted, and has no page to return to."""

    location: str = ""
    message: str = ""
    cookies: tuple[str, ...] = ()
    is_unchanged: bool = False
    """It ended with an error, a question or a preview."""


async def handle(visit: Visit, handler: Handler) -> Response:
    """Return the handler's response to a form, unless the same form has already acted."""
    if not visit.form.get("page_id"):  # without it, a new request would look like a repetition
        return await handler(visit)
    digest = await visit.page_work.run(_digest, visit)
    # A request that has changed nothing passes the turn to the next key.
    for turn in range(MAX_REFUSALS):
        request = idempotency.KeyedRequest("form", f"{digest} {turn}")
        plan = await idempotency.plan(visit.services, visit.actor, request, b"", 0)
        if not plan.replayed:
            return await _act(visit, handler, plan)
        earlier = await _outcome(visit, plan)
        if not earlier.is_unchanged:
            return _repeated(visit, earlier)
    raise LimitError("this form was sent too often", hint="open its page again")


def _digest(visit: Visit) -> str:
    # The session's token isn't stored, so the digest is no help in guessing a typed password.
    sent = (visit.csrf, visit.here, visit.form.multi_items())
    return hashlib.sha256(msgspec.json.encode(sent)).hexdigest()


async def _act(visit: Visit, handler: Handler, plan: idempotency.Plan) -> Response:
    outcome = _Outcome()
    try:
        response = await handler(visit)
    except UserError:
        outcome = _Outcome(is_unchanged=True)
        raise
    else:
        outcome = _Outcome(
            location=response.headers.get("location", ""),
            message=visit.message,
            cookies=tuple(response.headers.getlist("set-cookie")),
            is_unchanged=response.status_code >= 400 or visit.is_preview,
        )
        return response
    finally:
        with suppress(StoreError, LimitError):  # the change is stored, so its response must arrive
            await idempotency.record(visit.services, plan, msgspec.json.encode(outcome))


async def _outcome(visit: Visit, plan: idempotency.Plan) -> _Outcome:
    """Return how an earlier request has ended, and wait for that if it is still running."""
    for _ in range(int(WAIT_S / POLL_S)):
        if stored := await idempotency.answered(visit.services, plan):
            return msgspec.json.decode(stored, type=_Outcome)
        await visit.services.clock.sleep(POLL_S)
    return _Outcome()


def _repeated(visit: Visit, first: _Outcome) -> Response:
    # A page that shows a new secret isn't stored, so it can't be shown again.
    if not first.location:
        raise ConflictError(
            "this form was already sent, so nothing was done this time",
            hint="check whether the change was made; to make it again, open the form again",
        )
    response = Response(status_code=303, headers={"location": first.location})
    for cookie in first.cookies:
        response.headers.append("set-cookie", cookie)
    if first.message:
        cookies.say(visit.request, response, f"Already sent: {first.message}")
    return response
