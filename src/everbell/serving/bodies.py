"""Reads request bodies: limited in size, JSON, and without duplicate keys."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

import msgspec
from starlette.requests import Request

from everbell.domain.attempts.body_text import BodyText
from everbell.domain.budget import check_budget
from everbell.domain.errors import LimitError, ValidationError
from everbell.serving.problems import JsonError, MediaTypeError, SlowBody
from everbell.shapes.job import Draft
from everbell.shapes.reading import MAX_SHOWN, convert

T = TypeVar("T", bound=msgspec.Struct)
_BYTE = re.compile(r"\(byte (\d+)\)")
MAX_TOKENS = 250_000
"""Maximum texts, brackets and commas in one body. A thousand jobs have about 35,000."""

# Possessive quantifiers keep it fast for any text. An unfinished string ends with the body.
_TOKEN = re.compile(rb'"[^"\\]*+(?:\\.[^"\\]*+)*+(?:"\s*+:?+)?+|[\[\]{},]', re.DOTALL)
_QUOTE, _COLON, _BRACE, _CLOSING_BRACE = b'":{}'


async def read_body(request: Request, limit: int, timeout_s: float) -> bytes:
    """Return the body.

    Raises LimitError as soon as it is longer than ``limit`` bytes, and SlowBody if it isn't
    complete after ``timeout_s``.
    """
    return await _with_timeout(_whole(request, limit), timeout_s)


async def read_end(request: Request, size: int, limit: int, timeout_s: float) -> bytes:
    """Return the last ``size`` bytes of a body's text, of which up to ``limit`` are unpacked.

    Raises SlowBody as ``read_body`` does.
    """
    header = request.headers.get
    text = BodyText(header("content-type", ""), header("content-encoding", ""), limit)

    async def end() -> bytes:
        kept = b""
        async for part in request.stream():
            kept = (kept + text.feed(part))[-size:]
        return (kept + text.finish())[-size:]

    return await _with_timeout(end(), timeout_s)


async def _with_timeout(body: Awaitable[bytes], timeout_s: float) -> bytes:
    try:
        async with asyncio.timeout(timeout_s):
            return await body
    except TimeoutError:
        raise SlowBody(
            f"the body was still incomplete after {timeout_s:g} s",
            hint="send it faster, or in smaller requests (setting api.body_timeout)",
        ) from None


async def _whole(request: Request, limit: int) -> bytes:
    declared = request.headers.get("content-length", "")
    if declared.isdigit() and int(declared) > limit:
        raise _too_large(limit)
    parts: list[bytes] = []
    size = 0
    async for part in request.stream():
        size += len(part)
        if size > limit:
            raise _too_large(limit)
        parts.append(part)
    return b"".join(parts)


def decode(body: bytes, content_type: str | None) -> Any:
    """Return the JSON value of a body.

    Raises MediaTypeError, JsonError (with line and column, or a duplicate key), LimitError.
    """
    if content_type is not None:
        kind = content_type.partition(";")[0].strip().lower()
        if kind != "application/json" and not (
            kind.startswith("application/") and kind.endswith("+json")
        ):
            raise MediaTypeError(
                f"the body is declared as {kind[:MAX_SHOWN]!r}",
                hint="send JSON, with the header content-type: application/json",
            )
    if not body.strip():
        raise JsonError("the body is empty", hint="send a JSON object")
    try:
        duplicate = _duplicate_key(body)
        value = msgspec.json.decode(body)
    except msgspec.DecodeError as error:
        raise _bad_json(body, str(error)) from None
    except RecursionError:
        raise JsonError(
            "the body is nested too deeply", hint="use fewer levels of nesting"
        ) from None
    except (UnicodeDecodeError, ValueError):
        raise JsonError("the body is not UTF-8", hint="encode it as UTF-8") from None
    if duplicate is not None:
        # Otherwise the last value would be used without a warning.
        message = f"duplicate key {duplicate[:MAX_SHOWN]} in an object"
        raise JsonError(message, hint="keep one of them")
    return value


def _duplicate_key(body: bytes) -> str | None:
    """Return a key that an object has twice, if there is one.

    Raises LimitError for more than MAX_TOKENS.

    Python's and msgspec's parsers block all other threads until they are done. This loop doesn't,
    and its limit also limits how long they take.
    """
    found: bytes | None = None
    outer: list[set[bytes]] = []
    keys: set[bytes] = set()
    for count, token in enumerate(_TOKEN.finditer(body)):
        if count == MAX_TOKENS:
            raise LimitError(
                f"the body has more than {MAX_TOKENS} values",
                hint="send fewer jobs in one request, or large `data` as one text",
            )
        start, end = token.span()
        if body[start] == _BRACE:
            outer.append(keys)
            keys = set()
        elif body[start] == _CLOSING_BRACE and outer:
            keys = outer.pop()
        elif body[end - 1] == _COLON and body[start] == _QUOTE:
            name = token.group()[:-1].rstrip()
            if b"\\" in name:
                name = _unescaped(name)
            found = name if name in keys and found is None else found
            keys.add(name)
    return None if found is None else found.decode(errors="replace")


def _unescaped(name: bytes) -> bytes:
    """Return a key without escapes, so that different spellings are equal."""
    try:
        return msgspec.json.encode(msgspec.json.decode(name))
    except msgspec.DecodeError:
        return name


def read(body: bytes, content_type: str | None, kind: type[T]) -> T:
    """Return a body as a struct. Raises the errors of ``decode`` and ``convert``."""
    return convert(decode(body, content_type), kind)


def _too_large(limit: int) -> LimitError:
    return LimitError(
        f"the body is longer than {limit} bytes", hint="send less (setting api.max_body)"
    )


def _bad_json(body: bytes, message: str) -> JsonError:
    found = _BYTE.search(message)
    where = ""
    hint = "check quotes and commas"
    if found:
        at = int(found.group(1))
        before = body[:at]
        line = before.count(b"\n") + 1
        column = at - (before.rfind(b"\n") + 1) + 1
        where = f" at line {line}, column {column}"
        if body.startswith((b"NaN", b"Infinity"), at):  # Python's `json.dumps` writes these
            hint = "JSON has no NaN or Infinity; send a finite number"
    reason = _BYTE.sub("", message).removeprefix("JSON is malformed: ").strip(" :")
    return JsonError(f"the body is not JSON{where}: {reason}", hint=hint)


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
        check_budget(f"job {index + 1} of {len(bodies)}")
        try:
            draft, job_notes = read_job(body, index)
        except ValidationError as error:
            invalid.append(error)
            continue
        drafts.append(draft)
        notes += [one for one in job_notes if one not in notes]
    if len(invalid) == 1:
        raise invalid[0]
    if invalid:
        problems = tuple(problem for error in invalid for problem in error.problems)
        message = f"{len(invalid)} jobs are invalid; nothing was changed"
        raise ValidationError(message, hint=problems[0].hint, problems=problems[:100])
    return drafts, notes
