"""Makes a form of the dashboard act only once (``usecases.sent_forms``).

Each page has a random id, which its forms send. Together with the form's address and fields, it is
an idempotency key. A repetition changes nothing, and is led to the same page as the first request.
"""

import hashlib
from contextlib import suppress

import msgspec
from starlette.responses import Response

from everbell.domain.errors import LimitError, StoreError, UserError
from everbell.usecases import idempotency, sent_forms
from everbell.web.shared import cookies
from everbell.web.shared.visit import Handler, Visit


class _Outcome(sent_forms.Outcome, frozen=True, kw_only=True):
    """With the message and the cookies of the response."""

    message: str = ""
    cookies: tuple[str, ...] = ()


async def handle(visit: Visit, handler: Handler) -> Response:
    """Return the handler's response to a form, unless the same form has already acted."""
    if not visit.form.get("page_id"):  # without it, a new request would look like a repetition
        return await handler(visit)
    digest = await visit.page_work.run(_digest, visit)
    claimed = await sent_forms.claim(visit.services, visit.actor, "form", digest, _Outcome)
    if isinstance(claimed, _Outcome):
        return _repeated(visit, claimed)
    return await _act(visit, handler, claimed)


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


def _repeated(visit: Visit, first: _Outcome) -> Response:
    # A page that shows a new secret isn't stored, so it can't be shown again.
    if not first.location:
        raise sent_forms.already_sent()
    response = Response(status_code=303, headers={"location": first.location})
    for cookie in first.cookies:
        response.headers.append("set-cookie", cookie)
    if first.message:
        cookies.say(visit.request, response, f"Already sent: {first.message}")
    return response
