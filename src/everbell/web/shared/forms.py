"""Reads a form that was sent, and refuses one that is too large or isn't our own."""

import hmac
from collections.abc import Collection

from starlette.datastructures import MultiDict

from everbell.domain.errors import ForbiddenError, LimitError, UserError
from everbell.domain.form_text import form_fields
from everbell.serving.bodies import read_body
from everbell.web.shared.visit import Route, Visit

MAX_FIELDS = 1000
MAX_FIELD_CHARS = 16_384
"""Maximum length of a field, except for the ``long_fields`` of a route. It is twice the longest
URL, and short enough that a handler may read the field on the event loop."""
PUBLIC_BYTES = 16_384
"""Maximum size of a form from a person who hasn't signed in."""
SHORT_FORM_BYTES = 262_144
"""Maximum size of a form without long fields. One character takes up to twelve bytes."""


async def read_form(visit: Visit, route: Route) -> MultiDict:
    """Return the fields of a form of our own. Raises ForbiddenError, LimitError, UserError."""
    if visit.request.headers.get("sec-fetch-site") in {"cross-site", "same-site"}:
        raise _not_our_form()
    api = visit.services.settings.api
    body = await read_body(visit.request, _max_bytes(route, api.max_body), api.body_timeout)
    form = await visit.page_work.run(_decode, body, route.long_fields)
    has_token = hmac.compare_digest(form.get("csrf", "").encode(), visit.csrf.encode())
    if not (visit.csrf and has_token):
        raise _not_our_form()
    return form


def _max_bytes(route: Route, max_body: int) -> int:
    if route.is_public:
        return PUBLIC_BYTES
    return max_body if route.long_fields else min(SHORT_FORM_BYTES, max_body)


def _decode(body: bytes, long_fields: Collection[str]) -> MultiDict:
    try:
        fields = form_fields(body, MAX_FIELDS)
    except UnicodeDecodeError:
        raise UserError("the form is not UTF-8") from None
    except ValueError:
        raise LimitError(f"the form has more than {MAX_FIELDS} fields") from None
    for name, value in fields:
        if len(value) > MAX_FIELD_CHARS and name not in long_fields:
            raise LimitError(
                f"the field `{name:.80}` is {len(value):,} characters long",
                hint=f"go back, and shorten it to at most {MAX_FIELD_CHARS:,}",
            )
        if "\0" in value:
            raise UserError("the form has a NUL character")
    return MultiDict([(name, value.replace("\r\n", "\n")) for name, value in fields])


def _not_our_form() -> ForbiddenError:
    return ForbiddenError(
        "this form is outdated, or came from another site",
        hint="go back, reload the page, and send it again; cookies must be allowed",
    )
