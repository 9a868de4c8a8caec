"""The addresses at which webhooks start jobs. The token in them is the only credential.

``docs/how-to/start-urls.md`` describes them. Like ping URLs, they aren't part of the API's
description.
"""

import contextlib
import re
from typing import Any

import msgspec
from starlette.responses import Response

from everbell.api.call import REPLAYED, Call, answer
from everbell.api.job_urls import JobEndpoint, find_job
from everbell.domain.attempts.body_text import BodyText
from everbell.domain.errors import EverbellError, LimitError
from everbell.domain.form_text import form_fields
from everbell.domain.job import Job
from everbell.domain.run_input import MAX_BYTES
from everbell.serving.bodies import decode, read_body
from everbell.serving.problems import JsonError, MediaTypeError
from everbell.usecases.urls import start_urls
from everbell.usecases.urls.refusals import note_refusal

DELIVERY_HEADERS = ("idempotency-key", "webhook-id", "x-github-delivery")
"""Ids that stay the same when a delivery is repeated: GitLab's, Standard Webhooks', GitHub's.

Not ``X-Gitlab-Event-UUID``: different events share it if one of them caused the others.
"""
_EVENT_HEADERS = ("x-github-event", "x-gitlab-event")
_EVENT = re.compile(r"[\w .-]{1,64}", re.ASCII)
_FORM = "application/x-www-form-urlencoded"


async def _start(call: Call) -> Response:
    """Start a job, with the body as the data of its run."""
    job = await find_job(call, "start")
    try:
        return await _deliver(call, job)
    except EverbellError as error:
        limits = call.request.app.state.limits
        now_s = call.services.clock.monotonic()
        if limits.may_note_refusal(job.id, now_s):
            await note_refusal(call.services, job, error.message)
        raise


async def _deliver(call: Call, job: Job) -> Response:
    services = call.services
    header = call.request.headers.get
    call.request.app.state.limits.take_start(job.id, services.clock.monotonic())
    if header("x-github-event") == "ping":  # GitHub's test of a new webhook
        return answer(None)
    if header("content-encoding", "identity").lower() != "identity":
        raise MediaTypeError("the body is compressed", hint="send it without Content-Encoding")
    event = _first_header(call, _EVENT_HEADERS) or ""
    try:
        body = await read_body(call.request, MAX_BYTES, services.settings.api.body_timeout)
        delivery = start_urls.Delivery(
            body=body,
            data=await services.offload.run(lambda: _data(body, header("content-type", ""))),
            id=_first_header(call, DELIVERY_HEADERS),
            event=event if _EVENT.fullmatch(event) else "",
        )
        run, is_repeat = await start_urls.start(services, call.actor, job, delivery)
    except LimitError:
        message = f"the body is longer than {MAX_BYTES} bytes, as sent or as JSON"
        raise LimitError(message, hint="send an id, and let the job fetch the rest") from None
    headers = {"location": f"/api/v1/runs/{run.id}"}
    if is_repeat:
        headers |= REPLAYED
    return answer({"id": run.id, "state": run.state}, 201, headers)


def _first_header(call: Call, names: tuple[str, ...]) -> str | None:
    """Return the value of the first of these headers that isn't missing or empty."""
    for name in names:
        if value := call.request.headers.get(name):
            return value
    return None


def _data(body: bytes, content_type: str) -> Any:
    """Return a body's JSON value, its form fields or its text; UNSET if it is empty.

    Raises JsonError, MediaTypeError.
    """
    recoder = BodyText(content_type, "", MAX_BYTES)
    try:
        text = (recoder.feed(body) + recoder.finish()).decode("utf-8-sig")
    except UnicodeDecodeError:
        hint = "send UTF-8, or name the charset in Content-Type"
        raise MediaTypeError("the body is not text", hint=hint) from None
    if not text.strip():
        return msgspec.UNSET
    media_type = content_type.partition(";")[0].strip().lower()
    if media_type.endswith(("/json", "+json")):
        return decode(text.encode(), None)
    if media_type not in {"", _FORM}:
        return text
    # `curl -d` declares everything as a form.
    if text.lstrip().startswith(("{", "[")):
        return decode(text.encode(), None)
    return _fields(text) if media_type else text


def _fields(text: str) -> Any:
    """Return the fields of a form, or the text if an object can't hold them."""
    try:
        pairs = form_fields(text.encode(), MAX_BYTES, is_strict=True)
    except ValueError:
        return text
    fields = dict(pairs)
    if len(fields) < len(pairs):
        return text
    if list(fields) == ["payload"]:  # how GitHub sends JSON by default
        with contextlib.suppress(JsonError):
            return decode(fields["payload"].encode(), None)
    return fields


START_URLS = tuple(
    # A final slash isn't redirected, because senders don't follow redirects.
    JobEndpoint(f"POST /start/{{id}}{end}", "start", None)(_start)
    for end in ("", "/")
)
