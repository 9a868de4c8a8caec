"""Converts errors to HTTP responses."""

import logging
import math

import msgspec
from starlette.responses import Response

from everbell.domain.errors import (
    AuthenticationError,
    Bug,
    EverbellError,
    NoQuorum,
    ScheduleError,
    StoreConflict,
    StoreError,
    UserError,
)
from everbell.domain.messages import Message
from everbell.domain.questions import Question
from everbell.serving.limits import RateLimited
from everbell.shapes.message_parts import encode_with_parts
from everbell.shapes.records import Problem, ProblemField

_log = logging.getLogger("everbell.api")
TYPE = "https://everbell.dev/errors/"
RETRY_AFTER_S = 1

TITLES = {
    "bad_request": "The request can't be read",
    "invalid_json": "The request body is not valid JSON",
    "unknown_parameter": "Unknown query parameter",
    "invalid_parameter": "Invalid query parameter",
    "unsupported_media_type": "Unsupported content type",
    "method_not_allowed": "Method not allowed",
    "invalid_schedule": "Invalid schedule",
    "validation_failed": "Invalid fields",
    "idempotency_key_reused": "The idempotency key was used for another request",
    "not_found": "Not found",
    "conflict": "Conflict",
    "confirmation_needed": "A person has to confirm this",
    "made_keys_remain": "Removed, but their API keys need a choice",
    "version_mismatch": "Changed by another request",
    "unauthenticated": "Authentication required",
    "forbidden": "Forbidden",
    "limit_exceeded": "Too large",
    "rate_limited": "Too many requests",
    "request_timeout": "The request body took too long",
    "incomplete_body": "The request body is incomplete",
    "headers_too_large": "The headers or the URL are too long",
    "invalid_config": "Invalid configuration",
    "store_error": "The database failed",
    "store_unavailable": "The database is unavailable",
    "store_conflict": "Changed by another request",
    "store_corrupt": "The database is damaged",
    "store_unknown_outcome": "The outcome is unknown",
    "refused": "Refused",
    "not_ready": "The node is not ready",
    "internal": "Internal error",
}


class MediaTypeError(UserError):
    """The body is not declared as JSON."""

    code = "unsupported_media_type"
    status = 415


class SlowBody(UserError):
    """The request body took too long."""

    code = "request_timeout"
    status = 408


class IncompleteBody(UserError):
    """The request announced a body that didn't arrive whole."""

    code = "incomplete_body"


class HeadersTooLarge(UserError):
    """The headers or the URL are too long."""

    code = "headers_too_large"
    status = 431


class MethodError(UserError):
    """The URL exists, but not with this method."""

    code = "method_not_allowed"
    status = 405


class JsonError(UserError):
    """The request body is not valid JSON; the message says where."""

    code = "invalid_json"


class UnknownParameter(UserError):
    """The URL does not take this query parameter."""

    code = "unknown_parameter"


class ParameterError(UserError):
    """A query parameter has an invalid value."""

    code = "invalid_parameter"


class NotReady(EverbellError):
    """The process is running, but not ready."""

    code = "not_ready"
    status = 503


def answer_error(
    error: Exception, instance: str, request_id: str, *, local: bool = False
) -> Response:
    """Return the problem+json response. Unexpected errors are logged, and shown without details.

    Database errors contain paths and hosts, so only callers in this process (``local``) see them.
    """
    if not isinstance(error, EverbellError) or isinstance(error, Bug):
        _log.error("request %s failed", request_id, exc_info=error)
        error = EverbellError(
            "an unexpected error; the change may or may not have been made",
            hint=f"search the server's log for {request_id}",
        )
    elif isinstance(error, StoreError):
        _log.warning("request %s: %s: %s", request_id, error.code, error.message)
        if not local and not isinstance(error, StoreConflict | NoQuorum):
            hint = f"try again; the server's log says more at {request_id}"
            error = type(error)("the database could not complete the request", hint=hint)
    problem = _problem(error, instance, request_id)
    return Response(
        encode_with_parts(problem),
        status_code=error.status,
        headers=_headers(error),
        media_type="application/problem+json",
    )


def _problem(error: EverbellError, instance: str, request_id: str) -> Problem:
    position: int | msgspec.UnsetType = msgspec.UNSET
    text: str | msgspec.UnsetType = msgspec.UNSET
    if isinstance(error, ScheduleError):
        position = error.position
        text = error.text
    problems = getattr(error, "problems", ())
    detail = error.statement
    hint = error.advice
    if problems:
        # Include the first problem, so that the detail alone is enough for a log line or a
        # terminal.
        first = problems[0]
        is_included = str(first.message) in detail or isinstance(error, ScheduleError | Question)
        if not is_included:
            detail = Message(t"{detail}: {first.pointer} {first.message}")
        hint = hint or first.hint
    return Problem(
        type=TYPE + error.code,
        title=TITLES.get(error.code, "The request failed"),
        status=error.status,
        code=error.code,
        detail=detail,
        hint=hint,
        instance=instance,
        request_id=request_id,
        errors=tuple(
            ProblemField(
                pointer=problem.pointer,
                code=problem.code,
                message=problem.message,
                hint=problem.hint,
            )
            for problem in problems
        ),
        suggestions=tuple(getattr(error, "suggestions", ())),
        position=position,
        text=text,
    )


def _headers(error: EverbellError) -> dict[str, str]:
    headers = {"cache-control": "no-store"}
    if isinstance(error, AuthenticationError):
        headers["www-authenticate"] = 'Bearer realm="everbell"'
    if isinstance(error, SlowBody | IncompleteBody | HeadersTooLarge):
        # The rest of this request must not be parsed as another one.
        headers["connection"] = "close"
    if error.status == 503:
        headers["retry-after"] = str(RETRY_AFTER_S)
    if isinstance(error, RateLimited):
        headers["retry-after"] = str(max(1, math.ceil(error.retry_after_s)))
    if isinstance(error, MethodError):
        headers["allow"] = ", ".join(error.suggestions)
    return headers
