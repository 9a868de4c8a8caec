"""Reads request bodies: limited in size, JSON, and without duplicate keys."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any

import msgspec
from starlette.requests import Request

from everbell.domain.attempts.body_text import BodyText
from everbell.domain.budget import check_budget
from everbell.domain.digits import whole_number
from everbell.domain.errors import LimitError, ValidationError
from everbell.serving.json_text import decode_json
from everbell.serving.limits import LARGE_BYTES
from everbell.serving.problems import IncompleteBody, JsonError, MediaTypeError, SlowBody
from everbell.shapes.job_draft import Draft
from everbell.shapes.reading import MAX_SHOWN, convert


def has_large_body(request: Request) -> bool:
    """Return whether a body is large. A chunked one may be, because its length is unknown."""
    length = whole_number(request.headers.get("content-length", "0"))
    return length is None or length > LARGE_BYTES or "transfer-encoding" in request.headers


async def read_body(request: Request, limit: int, timeout_s: float) -> bytes:
    """Return the body.

    Raises LimitError as soon as it is longer than ``limit`` bytes, SlowBody if it isn't
    complete after ``timeout_s``, and IncompleteBody if it ends before its announced length.
    """
    declared = whole_number(request.headers.get("content-length", ""))
    if declared is not None and declared > limit:
        raise _too_large(limit)
    parts: list[bytes] = []
    size = 0
    async with _timeout(timeout_s):
        async for part in _parts(request):
            size += len(part)
            if size > limit:
                raise _too_large(limit)
            parts.append(part)
    return b"".join(parts)


async def read_end(request: Request, size: int, limit: int, timeout_s: float) -> bytes:
    """Return the last ``size`` bytes of a body's text, such as the log that comes with a ping.

    A compressed body is unpacked to at most ``limit`` bytes. Raises SlowBody and IncompleteBody as
    ``read_body`` does.
    """
    header = request.headers.get
    text = BodyText(header("content-type", ""), header("content-encoding", ""), limit)
    tail = b""
    async with _timeout(timeout_s):
        async for part in _parts(request):
            tail = (tail + text.feed(part))[-size:]
    return (tail + text.finish())[-size:]


async def _parts(request: Request) -> AsyncIterator[bytes]:
    """Yield the pieces of a body. Raises IncompleteBody if less arrives than was announced.

    An application's own uvicorn drops the body of a request that offers another protocol. A route
    would take that for a request without a body, and apply its defaults.
    """
    size = 0
    async for part in request.stream():
        size += len(part)
        yield part
    headers = request.headers
    if "transfer-encoding" in headers:
        # The length is unknown, and a chunked body may be empty. Only the offer reveals a loss.
        is_incomplete = size == 0 and "upgrade" in headers
    else:
        announced = whole_number(headers.get("content-length", "")) or 0
        is_incomplete = size < announced
    if is_incomplete:
        raise IncompleteBody(
            "the request announced a body that didn't arrive whole; nothing was changed",
            hint="send it as HTTP/1.1 without the header Upgrade: in Java, set "
            "HttpClient.Version.HTTP_1_1; with curl, leave out --http2",
        )


@asynccontextmanager
async def _timeout(timeout_s: float) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(timeout_s):
            yield
    except TimeoutError:
        raise SlowBody(
            f"the body was still incomplete after {timeout_s:g} s",
            hint="send it faster, or in smaller requests (setting api.body_timeout)",
        ) from None


def decode(body: bytes, content_type: str | None) -> Any:
    """Return the JSON value of a body.

    Raises MediaTypeError, and the errors of ``decode_json``.
    """
    if content_type is not None:
        media_type = content_type.partition(";")[0].strip().lower()
        is_json = media_type == "application/json" or (
            media_type.startswith("application/") and media_type.endswith("+json")
        )
        if not is_json:
            raise MediaTypeError(
                f"the body is declared as {media_type[:MAX_SHOWN]!r}",
                hint="send JSON, with the header content-type: application/json",
            )
    if not body.strip():
        raise JsonError("the body is empty", hint="send a JSON object")
    return decode_json(body)


def read[T: msgspec.Struct](body: bytes, content_type: str | None, kind: type[T]) -> T:
    """Return a body as a struct. Raises the errors of ``decode`` and ``convert``."""
    return convert(decode(body, content_type), kind)


def _too_large(limit: int) -> LimitError:
    return LimitError(
        f"the body is longer than {limit} bytes", hint="send less (setting api.max_body)"
    )


def read_jobs(
    bodies: list[Any], limit: int, read_job: Callable[[Any, int], tuple[Draft, Sequence[str]]]
) -> tuple[list[Draft], list[str]]:
    """Return the drafts and notes of a request's jobs. ``read_job`` gets each body and its index.

    Raises LimitError for more than ``limit`` jobs, and one ValidationError for all invalid jobs.
    """
    if len(bodies) > limit:
        hint = f"at most {limit} (setting api.max_batch); if you split a file, give each part"
        raise LimitError(f"{len(bodies)} jobs in one request", hint=f"{hint} its own owner")
    drafts: list[Draft] = []
    notes: list[str] = []
    invalid: list[ValidationError] = []
    for index, body in enumerate(bodies):
        # This raises if the request has used up its CPU time.
        check_budget(f"job {index + 1} of {len(bodies)}")
        try:
            draft, job_notes = read_job(body, index)
        except ValidationError as error:
            invalid.append(error)
            continue
        drafts.append(draft)
        notes += [note for note in job_notes if note not in notes]
    if len(invalid) == 1:
        raise invalid[0]
    if invalid:
        problems = tuple(problem for error in invalid for problem in error.problems)
        message = f"{len(invalid)} jobs are invalid; nothing was changed"
        raise ValidationError(message, hint=problems[0].hint, problems=problems[:100])
    return drafts, notes
